package gossip

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
)

// waitTimeout is the timeout for waits. It is not a performance target.
const waitTimeout = 30 * time.Second

func key(fill byte) []byte { return []byte(strings.Repeat(string(rune(fill)), 32)) }

// open returns a host's gossip pool on loopback. as is nil for a non-member.
func open(t *testing.T, machine string, secret []byte, as *auth.Identity) *Pool {
	t.Helper()
	cfg := Config{Machine: machine, Listen: "127.0.0.1:0", Advertise: "127.0.0.1", Key: secret}
	if as != nil {
		cfg.Sign, cfg.Check = as.SignNotice, as.CheckNotice
	}
	c, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// closedAddress reserves an address that refuses connections.
func closedAddress(t *testing.T) string {
	t.Helper()
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) }) // nothing was sent
	if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		t.Fatal(err)
	}
	at, err := unix.Getsockname(fd)
	if err != nil {
		t.Fatal(err)
	}
	bound, ok := at.(*unix.SockaddrInet4)
	if !ok {
		t.Fatalf("bound to %T", at)
	}
	return fmt.Sprintf("127.0.0.1:%d", bound.Port)
}

// await waits until a pool's peers satisfy ok.
func await(t *testing.T, c *Pool, what string, ok func([]Peer) bool) []Peer {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for {
		all := c.Peers()
		if ok(all) {
			return all
		}
		select {
		case <-c.Changed():
		case <-ctx.Done():
			t.Fatalf("waiting for %s: timed out after %s with peers %+v", what, waitTimeout, all)
		}
	}
}

func names(all []Peer) string {
	var out []string
	for _, p := range all {
		out = append(out, fmt.Sprintf("%d %s", p.Number, p.Name))
	}
	return strings.Join(out, ", ")
}

func TestHostsDiscoverEachOther(t *testing.T) {
	one, two, three := open(t, "m1", key('k'), nil), open(t, "m2", key('k'), nil), open(t, "m3", key('k'), nil)
	for i, c := range []*Pool{one, two, three} {
		if err := c.Announce(Notice{Number: uint32(i + 1), Name: fmt.Sprintf("node%d", i+1)}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	targets := NewTargets(one, []string{one.Address(), two.Address(), closedAddress(t)}, nil)
	go func() { defer close(ended); targets.Run(ctx) }()
	defer func() { cancel(); <-ended }()
	if err := three.Dial(t.Context(), two.Address()); err != nil {
		t.Fatal(err)
	}
	all := await(t, one, "two others", func(all []Peer) bool { return names(all) == "2 node2, 3 node3" && all[0].Online && all[1].Online })
	if all[1].Address != three.Address() || all[1].Signed {
		t.Errorf("indirectly discovered peer: %+v", all[1])
	}
	if err := three.Announce(Notice{Number: 3, Name: "node3", Servers: []string{"192.0.2.1:3003"}}); err != nil {
		t.Fatal(err)
	}
	await(t, one, "news", func(all []Peer) bool { return slices.Equal(all[1].Servers, []string{"192.0.2.1:3003"}) })
	got := targets.List()
	if len(got) != 3 || !got[0].Self || !got[1].Reached || got[1].Self || got[2].Reached {
		t.Errorf("targets: %+v", got)
	}
}

// TestMove checks that peers find a running host after its address changes.
func TestMove(t *testing.T) {
	one, two := open(t, "m1", key('k'), nil), open(t, "m2", key('k'), nil)
	if err := two.Announce(Notice{Number: 2, Name: "node2"}); err != nil {
		t.Fatal(err)
	}
	if err := two.Dial(t.Context(), one.Address()); err != nil {
		t.Fatal(err)
	}
	before := await(t, one, "the host", func(all []Peer) bool { return len(all) == 1 && all[0].Online })
	if err := two.Move("127.0.0.2"); err != nil {
		t.Fatal(err)
	}
	if err := two.Dial(t.Context(), one.Address()); err != nil {
		t.Fatal(err)
	}
	after := await(t, one, "the host at its new address", func(all []Peer) bool { return len(all) == 1 && all[0].Online && all[0].Address != before[0].Address })
	if at := after[0].Address; at != two.Address() || !strings.HasPrefix(at, "127.0.0.2:") {
		t.Errorf("found at %s; want %s", at, two.Address())
	}
}

func TestWrongSharedSecretIsRejected(t *testing.T) {
	one, stranger := open(t, "m1", key('k'), nil), open(t, "m2", key('x'), nil)
	if err := stranger.Announce(Notice{Number: 2, Name: "stranger"}); err != nil {
		t.Fatal(err)
	}
	if err := stranger.Dial(t.Context(), one.Address()); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("dialed with another key: %v; want it denied", err)
	}
	if all := one.Peers(); len(all) != 0 {
		t.Errorf("host with the wrong key became a peer: %+v", all)
	}
	nobody := closedAddress(t)
	if err := one.Dial(t.Context(), nobody); !errors.Is(err, errdefs.ErrUnavailable) || err.Error() != "no response from "+nobody+": connection refused" {
		t.Errorf("dial to a closed port: %v; want ErrUnavailable", err)
	}
}

// newMembers issues member identities from one cluster CA.
func newMembers(t *testing.T, cluster string, ids ...string) []*auth.Identity {
	t.Helper()
	authority, err := auth.NewMemberCA(cluster)
	if err != nil {
		t.Fatal(err)
	}
	var out []*auth.Identity
	for _, id := range ids {
		i, err := authority.Issue(types.Member{Role: types.RoleNode, ID: id}, time.Hour, nil)
		if err != nil {
			t.Fatal(err)
		}
		out = append(out, i)
	}
	return out
}

func TestForgedNoticesAreRejected(t *testing.T) {
	members, others := newMembers(t, "ours", "aaaaaa", "bbbbbb"), newMembers(t, "theirs", "aaaaaa")
	a, b := open(t, "ma", key('k'), members[0]), open(t, "mb", key('k'), members[1])
	if err := errors.Join(a.Announce(Notice{Number: 1, Name: "a"}), b.Announce(Notice{Number: 2, Name: "b"}), a.Dial(t.Context(), b.Address())); err != nil {
		t.Fatal(err)
	}
	all := await(t, b, "the other member", func(all []Peer) bool { return len(all) == 1 })
	if all[0].Member != members[0].Member() {
		t.Fatalf("the other member is %+v", all[0])
	}
	forge := func(as *auth.Identity) *clusterv1.Notice {
		body, err := proto.Marshal(&clusterv1.NoticeBody{Machine: "ma", Name: "forged", Sequence: 1 << 62})
		if err != nil {
			t.Fatal(err)
		}
		n := &clusterv1.Notice{Body: body}
		if as != nil {
			if n.Certificate, n.Signature, err = as.SignNotice(body); err != nil {
				t.Fatal(err)
			}
		}
		return n
	}
	altered := forge(members[0])
	altered.Body = append(altered.Body, altered.Body...)
	for what, n := range map[string]*clusterv1.Notice{"of another cluster": forge(others[0]), "altered": altered, "not signed": forge(nil), "by another member": forge(members[1])} {
		b.take(n)
		found := slices.ContainsFunc(b.Peers(), func(p Peer) bool { return p.Name == "a" && p.Member == members[0].Member() && p.Rejected == "" })
		believed := slices.ContainsFunc(b.Peers(), func(p Peer) bool { return p.Name == "forged" && p.Member == members[0].Member() })
		if !found || believed {
			t.Errorf("%s: %+v", what, b.Peers())
		}
	}
	members[1].Denied = func(m types.Member, _ string) bool { return m == members[0].Member() }
	b.Reverify()
	if slices.ContainsFunc(b.Peers(), func(p Peer) bool { return p.Member == members[0].Member() }) {
		t.Errorf("a member that was removed: %+v", b.Peers())
	}
}

// TestOfflineNonMembersAreDropped checks that the notice of an offline host that never joined is neither listed nor gossiped.
func TestOfflineNonMembersAreDropped(t *testing.T) {
	one, two := open(t, "m1", key('k'), nil), open(t, "m2", key('k'), nil)
	if err := errors.Join(two.Announce(Notice{Number: 2, Name: "there"}), two.Dial(t.Context(), one.Address())); err != nil {
		t.Fatal(err)
	}
	body, err := proto.Marshal(&clusterv1.NoticeBody{Machine: "m3", Number: 3, Name: "gone", Sequence: 1})
	if err != nil {
		t.Fatal(err)
	}
	one.take(&clusterv1.Notice{Body: body})
	await(t, one, "the online host", func(all []Peer) bool { return names(all) == "2 there" })
	all := new(clusterv1.Notices)
	if err := proto.Unmarshal((*delegate)(one).LocalState(false), all); err != nil || len(all.GetNotices()) != 1 {
		t.Errorf("gossiped notices: %v, %v; want only the online host", all.GetNotices(), err)
	}
}

func TestHostPort(t *testing.T) {
	for text, want := range map[string]string{
		"192.0.2.7": "192.0.2.7:3007", " node-2 ": "node-2:3007", "node-2:99": "node-2:99", "Node-2.": "node-2:3007", "NODE-2.:99": "node-2:99", ".": "", "[2001:db8::1]": "[2001:db8::1]:3007", "": "", "a b": "", "host:none": "",
		"http://host": "", "user@host": "",
	} {
		got, err := HostPort(text, "3007")
		if got != want || (err != nil) != (want == "") {
			t.Errorf("HostPort(%q) = %q, %v; want %q", text, got, err, want)
		}
	}
}

func FuzzTake(f *testing.F) {
	members := func() *auth.Identity {
		authority, err := auth.NewMemberCA("fuzz")
		if err != nil {
			f.Fatal(err)
		}
		i, err := authority.Issue(types.Member{Role: types.RoleNode, ID: "aaaaaa"}, time.Hour, nil)
		if err != nil {
			f.Fatal(err)
		}
		return i
	}()
	c, err := Open(Config{Machine: "m", Listen: "127.0.0.1:0", Advertise: "127.0.0.1", Key: key('k'), Sign: members.SignNotice, Check: members.CheckNotice})
	if err != nil {
		f.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	f.Add([]byte{}, []byte{}, []byte{})
	f.Add([]byte("\n\x02mb"), []byte("certificate"), []byte("signature"))
	f.Fuzz(func(t *testing.T, body, certificate, signature []byte) {
		c.take(&clusterv1.Notice{Body: body, Certificate: certificate, Signature: signature})
		for _, p := range c.Peers() {
			if p.Member != (types.Member{}) {
				t.Errorf("unverified notice was accepted as a member: %+v", p)
			}
		}
	})
}

// TestRosterAfterRemoval removes a member for which a host has received three notices, as after a join and a reset.
func TestRosterAfterRemoval(t *testing.T) {
	members := newMembers(t, "ours", "aaaaaa", "bbbbbb")
	waiting, a, b := open(t, "ma", key('k'), nil), open(t, "ma", key('k'), members[0]), open(t, "mb", key('k'), members[1])
	if err := errors.Join(waiting.Announce(Notice{Name: "a"}), a.Announce(Notice{Name: "a"}), a.Dial(t.Context(), b.Address())); err != nil {
		t.Fatal(err)
	}
	await(t, b, "the member", func(all []Peer) bool { return len(all) == 1 && all[0].Online })
	b.take(waiting.own)
	members[1].Denied = func(m types.Member, _ string) bool { return m == members[0].Member() }
	if err := a.Announce(Notice{Name: "a"}); err != nil {
		t.Fatal(err)
	}
	b.take(a.own)
	if all := b.Roster(); len(all) != 1 || all[0].Rejected == "" {
		t.Errorf("%+v, want one rejected entry", all)
	}
}

// TestRosterAfterReplacement has a host return with a new identity, as a server does after a reset. No revocation names the old one.
func TestRosterAfterReplacement(t *testing.T) {
	members := newMembers(t, "ours", "aaaaaa", "bbbbbb", "cccccc")
	old, next, viewer := open(t, "old", key('k'), members[0]), open(t, "next", key('k'), members[1]), open(t, "viewer", key('k'), members[2])
	if err := errors.Join(old.Announce(Notice{Number: 2, Name: "two"}), next.Announce(Notice{Number: 2, Name: "two"}), next.Dial(t.Context(), viewer.Address())); err != nil {
		t.Fatal(err)
	}
	await(t, viewer, "the new member", func(all []Peer) bool { return len(all) == 1 && all[0].Online })
	viewer.take(old.own)
	if all := viewer.Roster(); len(all) != 1 || all[0].Machine != "next" {
		t.Errorf("%+v, want only the new member", all)
	}
}

// TestHostReplacesNoticeOfItsClone checks that peers do not keep the name of a copy whose clock is ahead.
func TestHostReplacesNoticeOfItsClone(t *testing.T) {
	original, clone, peer := open(t, "m1", key('k'), nil), open(t, "m1", key('k'), nil), open(t, "m2", key('k'), nil)
	announce := func(c *Pool, name string) {
		t.Helper()
		if err := c.Announce(Notice{Number: 1, Name: name}); err != nil {
			t.Fatal(err)
		}
	}
	sync := func(from, to *Pool) { (*delegate)(to).MergeRemoteState((*delegate)(from).LocalState(false), false) }
	announce(original, "original")
	if err := original.Dial(t.Context(), peer.Address()); err != nil {
		t.Fatal(err)
	}
	await(t, peer, "the original", func(all []Peer) bool { return names(all) == "1 original" })
	if sync(peer, original); original.Superseded() {
		t.Error("a host's own notice supersedes it")
	}
	clone.last = uint64(time.Now().Add(time.Hour).UnixMicro())
	announce(clone, "clone")
	sync(clone, peer)
	if sync(peer, original); !original.Superseded() {
		t.Fatal("the original has not noticed the clone's notice")
	}
	announce(original, "original")
	if sync(original, peer); names(peer.Peers()) != "1 original" || original.Superseded() {
		t.Errorf("the peer lists %s", names(peer.Peers()))
	}
}
