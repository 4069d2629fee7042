package guestnet

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/google/nftables"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// denying returns a policy that denies one address, which depends on n.
func denying(n int) Policy {
	return Policy{Rules: &types.EgressRules{Deny: []string{fmt.Sprintf("198.18.%d.%d", n>>8&0xff, n&0xff)}}}
}

// putAt sets the policy of an index that needs no link.
func putAt(m *Manager, index int, p Policy) error {
	return m.fw.put(m.plan.link(index), newPermit(m.plan.guest(index), p))
}

func countChains(t *testing.T, m *Manager) int {
	t.Helper()
	all, err := m.fw.conn.ListChainsOfTableFamily(nftables.TableFamilyINet)
	must(t, err)
	return len(all)
}

func waitingChanges(f *firewall) int {
	f.batchMu.Lock()
	defer f.batchMu.Unlock()
	if f.open == nil {
		return 0
	}
	return len(f.open.changes)
}

// TestEqualRulesShareAChain checks that a shared chain outlives all but its last sandbox, and that one sandbox's change affects no other.
func TestEqualRulesShareAChain(t *testing.T) {
	l := newLab(t)
	m := l.manager()
	web := l.serveIn(l.outside, outsideAddr+":0")
	open, closed := denying(1), Policy{Rules: &types.EgressRules{Deny: []string{outsideAddr}}}
	a, b, c := l.acquire(m, "a", true), l.acquire(m, "b", true), l.acquire(m, "c", true)
	before := countChains(t, m)
	want := func(chains int, reach ...Attachment) {
		t.Helper()
		if got := countChains(t, m) - before; got != chains {
			t.Fatalf("%d chains for outbound rules, want %d", got, chains)
		}
		for _, guest := range reach {
			l.wantReach(guest, web, hostAddr)
		}
	}
	for _, id := range []types.SandboxID{"a", "b", "c"} {
		must(t, m.SetPolicy(t.Context(), id, closed))
	}
	want(1)
	must(t, m.SetPolicy(t.Context(), "a", open))
	want(2, a)
	l.wantRefused(b, web)
	must(t, m.SetPolicy(t.Context(), "b", open))
	want(2, a, b)
	l.wantRefused(c, web)

	m.fw.close() // a restart
	again := l.manager()
	for guest, p := range map[Attachment]Policy{a: open, b: open, c: closed} {
		must(t, again.Adopt(t.Context(), guest, p))
	}
	must(t, again.Sweep(t.Context()))
	m = again
	want(2, a, b)
	l.wantRefused(c, web)

	must(t, m.Release(t.Context(), "a"))
	want(2, b)
	must(t, m.SetPolicy(t.Context(), "b", closed))
	want(1)
	l.wantRefused(b, web)
	must(t, m.Release(t.Context(), "b"))
	must(t, m.Release(t.Context(), "c"))
	want(0)
}

// TestWaitingChangesShareATransaction applies random changes of many links together. The kernel must accept each batch, because the fallback
// replaces the whole table.
func TestWaitingChangesShareATransaction(t *testing.T) {
	const links, lists = 12, 5
	l := newLab(t)
	m := l.overlay()
	must(t, m.Sweep(t.Context()))
	before, seed, random := countChains(t, m), m.fw.rules.all.seed, rand.New(rand.NewPCG(1, 2))
	for round := range 30 {
		var callers sync.WaitGroup
		chosen, inUse, addresses := make([]int, links), map[int]bool{}, random.Perm(links)
		m.fw.mu.Lock()
		for i := range chosen {
			n := random.IntN(lists + 1) // 0 drops the link
			if chosen[i] = n; n > 0 {
				inUse[n] = true
			}
			callers.Go(func() {
				var err error
				if p := denying(n); n == 0 {
					_, err = m.fw.drop(m.plan.link(i + 1))
				} else {
					p.Member = member("10.176.1."+strconv.Itoa(2+addresses[i]), "x")
					err = putAt(m, i+1, p)
				}
				if err != nil {
					t.Error(err)
				}
			})
		}
		polltest.Until(t, "one batch with all changes", func() bool { return waitingChanges(m.fw) == links })
		m.fw.mu.Unlock()
		callers.Wait()
		if got := countChains(t, m) - before; got != len(inUse) || m.fw.rules.all.seed != seed {
			t.Fatalf("round %d: %d chains for %d lists; the table was replaced: %t", round, got, len(inUse), m.fw.rules.all.seed != seed)
		}
		for i, n := range chosen {
			inKernel := permittedInKernel(t, m.fw, m.plan.link(i+1))
			for other := 1; other <= lists; other++ {
				if a := netip.MustParseAddr(denying(other).Rules.Deny[0]); inKernel(a) != (n != 0 && n != other) {
					t.Fatalf("round %d: link %d with list %d permits %s: %t", round, i+1, n, a, inKernel(a))
				}
			}
		}
	}
}

// BenchmarkRuledLinks measures the firewall of a node whose sandboxes have equal or distinct deny lists. An operation is one more sandbox's
// create and kill, by one caller or by 64, or the replacement of the table.
func BenchmarkRuledLinks(b *testing.B) {
	for _, kind := range []string{"equal", "distinct"} {
		for _, sandboxes := range []int{100, 1000, 2000} {
			for _, op := range []string{"callers=1", "callers=64", "replace"} {
				b.Run(fmt.Sprintf("%s/%d/%s", kind, sandboxes, op), func(b *testing.B) {
					m := newLab(b).manager()
					policy := func(index int) Policy { return denying(map[string]int{"distinct": index}[kind]) }
					for i := 1; i <= sandboxes; i++ {
						m.fw.expect(m.plan.link(i), newPermit(m.plan.guest(i), policy(i)))
					}
					must(b, m.fw.ensure())
					callers, replaces := 1, op == "replace"
					if !replaces {
						callers, _ = strconv.Atoi(strings.TrimPrefix(op, "callers="))
					}
					b.ResetTimer()
					together(b, callers, func(caller int) error {
						if replaces {
							return m.fw.replace()
						}
						index := sandboxes + 1 + caller
						if err := putAt(m, index, policy(index)); err != nil {
							return err
						}
						_, err := m.fw.drop(m.plan.link(index))
						return err
					})
					b.StopTimer()
				})
			}
		}
	}
}

// together shares b.N calls of op among the callers.
func together(b *testing.B, callers int, op func(caller int) error) {
	b.Helper()
	var running sync.WaitGroup
	var started atomic.Int64
	for caller := range callers {
		running.Go(func() {
			for started.Add(1) <= int64(b.N) {
				if err := op(caller); err != nil {
					b.Error(err)
				}
			}
		})
	}
	running.Wait()
}
