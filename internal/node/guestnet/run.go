package guestnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// tick is how often Run checks the table, IP forwarding and the links of stopped sandboxes.
	tick = 2 * time.Second
	// reapAfterTicks is how many ticks the kernel gets to remove a link before Run deletes it.
	reapAfterTicks = 1
	// forwardSetting is the only host-wide sysctl that this package changes.
	forwardSetting = "ipv4/ip_forward"
)

// Run fills the pool, restores the rules and IP forwarding if another process changes them, and finishes the cleanup after Release. It
// blocks until ctx is done, and then empties the pool.
func (m *Manager) Run(ctx context.Context) error {
	if err := m.prepare(ctx); err != nil {
		return err
	}
	var resets sync.WaitGroup
	defer resets.Wait()
	resets.Go(func() { m.resetStale(ctx) })
	ticker := time.NewTicker(tick)
	defer ticker.Stop()
	for {
		m.fill(ctx)
		select {
		case <-ctx.Done():
			m.drain()
			return nil
		case <-m.wake:
		case <-ticker.C:
			m.reap()
			m.guard()
			m.guardForwarding()
		}
	}
}

// fill creates networks until the pool is full or an error occurs.
func (m *Manager) fill(ctx context.Context) {
	for ctx.Err() == nil {
		m.mu.Lock()
		missing := m.cfg.PoolSize - len(m.ready)
		m.mu.Unlock()
		if missing <= 0 {
			return
		}
		s, err := m.make(ctx)
		if err == nil {
			// Allow internet access, the most common policy, so that Acquire usually changes no rule.
			err = m.fw.put(m.plan.link(s.index), newPermit(m.plan.guest(s.index), Policy{AllowInternet: true}))
		}
		if err != nil {
			err = errors.Join(err, m.discard(s))
			if ctx.Err() == nil && !errors.Is(err, errdefs.ErrExhausted) {
				m.log.WarnContext(ctx, "network pool not filled", slog.Int("missing", missing), slog.Any("err", err))
			}
			return
		}
		m.mu.Lock()
		m.ready = append(m.ready, s)
		m.mu.Unlock()
	}
}

func (m *Manager) drain() {
	m.mu.Lock()
	ready := m.ready
	m.ready = nil
	m.mu.Unlock()
	for _, s := range ready {
		if err := m.discard(s); err != nil {
			m.log.Warn("pooled network not removed", slog.String("link", m.plan.link(s.index)), slog.Any("err", err))
		}
	}
}

// reap frees the indexes whose links are gone, and deletes links that linger. It also has the guests' tracked connections deleted, which
// would count toward the limit of all guests for days.
func (m *Manager) reap() {
	m.mu.Lock()
	leaving := slices.Clone(m.released)
	m.mu.Unlock()
	gone := make(map[*releasedSlot]bool)
	var dead []netip.Addr
	for _, l := range leaving {
		number, err := m.wire.find(l.index)
		if l.checked++; l.checked == 1 {
			dead = append(dead, m.plan.guest(l.index))
		}
		if err == nil && number != 0 && l.checked > reapAfterTicks {
			err = m.wire.remove(number)
		}
		if err != nil {
			m.log.Warn("link of a stopped sandbox not removed", slog.String("link", m.plan.link(l.index)), slog.Any("err", err))
			continue
		}
		gone[l] = number == 0
	}
	m.CheckPeers(dead...) // at most once per tick, because it lists all tracked connections
	m.mu.Lock()
	defer m.mu.Unlock()
	m.released = slices.DeleteFunc(m.released, func(l *releasedSlot) bool {
		if gone[l] {
			m.indexes.free(l.index)
		}
		return gone[l]
	})
}

// guard restores the table if it was changed, for example by "nft flush ruleset".
func (m *Manager) guard() {
	intact, err := m.fw.intact()
	if intact {
		_ = m.fw.engageInterlock(tableHasOwner) // prepare has logged the failure
		if err := m.fw.syncHostAddresses(); err != nil {
			m.log.Warn("the firewall's list of host addresses is out of date", slog.Any("err", err))
		}
		return
	}
	m.log.Warn("firewall rules were changed by another process, restoring them",
		slog.String("table", m.plan.table()), slog.Any("err", err))
	if err := m.fw.rebuild(); err != nil {
		m.log.Error("firewall rules cannot be restored: sandboxes are either cut off or not isolated from this host",
			slog.String("table", m.plan.table()), slog.Any("err", err))
	}
}

// guardForwarding enables IP forwarding again, for example after "sysctl --system".
func (m *Manager) guardForwarding() {
	changed, err := m.enableForwarding()
	if changed {
		m.log.Warn("another process disabled net.ipv4.ip_forward; remove that setting from /etc/sysctl.d")
		err = m.fw.reseal()
	}
	if err != nil {
		m.log.Error("ip forwarding cannot be restored", slog.Any("err", err))
	}
}

// prepare sets up the host once: the range's route, IP forwarding and the rules.
func (m *Manager) prepare(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	m.mu.Lock()
	prepared := m.prepared
	m.mu.Unlock()
	if prepared {
		return nil
	}
	if err := m.takeRange(); err != nil {
		return err
	}
	if _, err := m.enableForwarding(); err != nil {
		return err
	}
	if err := m.fw.ensure(); err != nil {
		return err
	}
	if err := m.fw.engageInterlock(tableHasOwner); err != nil {
		m.log.WarnContext(ctx, "`nft flush ruleset` will lift the isolation of sandboxes for up to 2 seconds; preventing that needs Linux 5.12", slog.Any("err", err))
	}
	m.mu.Lock()
	m.prepared = true
	m.mu.Unlock()
	return nil
}

// takeRange checks that no other node on this host uses the node's range, and adds its route. It removes the route of a range that the node
// used earlier.
func (m *Manager) takeRange() error {
	ranges, err := m.fw.tableRanges()
	if err != nil {
		return fmt.Errorf("read the address ranges of the nodes on this host: %w", err)
	}
	for table, prefixes := range ranges {
		for _, p := range prefixes {
			switch {
			case table == m.plan.table() && p != m.plan.prefix:
				old := *m.wire
				old.plan.prefix = p
				if err := old.unguardRange(); err != nil {
					return err
				}
			case table != m.plan.table() && p.Overlaps(m.plan.prefix):
				return errdefs.Conflictf("guest address range %s overlaps %s of node %s on this host: choose another with --network-range; "+
					"if that node's data is lost, its guests may still run: kill them with `cloister down --purge` on its data directory, or reboot",
					m.plan.prefix, p, strings.TrimPrefix(table, tablePrefix))
			}
		}
	}
	return m.wire.guardRange()
}

// enableForwarding enables IP forwarding. It is never disabled again, because other software may have come to rely on it.
func (m *Manager) enableForwarding() (changed bool, err error) {
	err = inNamespace(m.host, func() error {
		before, err := os.ReadFile("/proc/sys/net/" + forwardSetting)
		if err != nil {
			return fmt.Errorf("read setting net/%s: %w", forwardSetting, err)
		}
		if strings.TrimSpace(string(before)) == "1" {
			return nil
		}
		if err := writeSetting(forwardSetting, "1"); err != nil {
			return errdefs.Unavailablef("%v: run \"sysctl -w net.ipv4.ip_forward=1\" on the host", err)
		}
		m.log.Info("ip forwarding enabled", slog.String("setting", "net.ipv4.ip_forward"), slog.String("before", strings.TrimSpace(string(before))))
		changed = true
		return nil
	})
	return changed, err
}

// Sweep removes this node's links, rules and tracked connections that belong to no sandbox. Call it after Adopt.
func (m *Manager) Sweep(ctx context.Context) error {
	if err := m.prepare(ctx); err != nil {
		return err
	}
	if err := m.fw.rebuild(); err != nil {
		return err
	}
	if err := m.checkOrphans(); err != nil {
		m.log.WarnContext(ctx, "stale connections not reset", slog.Any("err", err))
	}
	links, err := m.wire.list()
	if err != nil {
		return err
	}
	var errs []error
	for index, number := range links {
		m.mu.Lock()
		used := m.indexes.holds(index)
		m.mu.Unlock()
		if used {
			continue
		}
		errs = append(errs, ctx.Err(), m.wire.remove(number))
		m.log.InfoContext(ctx, "network of an unknown sandbox removed", slog.String("link", m.plan.link(index)))
	}
	return errors.Join(errs...)
}

// ownRanges returns the ranges in this node's table. Without a table, it returns the configured range unless another node uses it.
func (m *Manager) ownRanges(ranges map[string][]netip.Prefix) []netip.Prefix {
	if own := ranges[m.plan.table()]; len(own) > 0 {
		return own
	}
	for _, others := range ranges {
		if slices.ContainsFunc(others, m.plan.prefix.Overlaps) {
			return nil
		}
	}
	return []netip.Prefix{m.plan.prefix}
}

// Purge removes all of this node's networking from the host, including the networks of running sandboxes. It does not change ip_forward.
func (m *Manager) Purge(ctx context.Context) error {
	m.drain()
	ranges, err := m.fw.tableRanges()
	errs := []error{err}
	links, err := m.wire.list()
	errs = append(errs, err)
	for _, number := range links {
		if err := ctx.Err(); err != nil {
			return errors.Join(append(errs, err)...)
		}
		errs = append(errs, m.wire.remove(number))
	}
	for _, p := range m.ownRanges(ranges) {
		own := *m.wire
		own.plan.prefix = p
		errs = append(errs, own.unguardRange())
		m.untrack(p)
	}
	errs = append(errs, m.fw.remove())
	if err := m.SyncDockerRules(ctx, false); err != nil { // iptables cannot list a table that nft has written
		m.log.WarnContext(ctx, "cannot check the FORWARD chain of iptables for this node's rules", slog.Any("err", err))
	}
	m.mu.Lock()
	m.prepared = false
	m.mu.Unlock()
	return errors.Join(errs...)
}
