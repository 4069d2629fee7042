package discovery_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
)

func newKey(t *testing.T, phrase string) auth.LaunchKey {
	t.Helper()
	k, err := auth.NewLaunchKey(phrase)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

func TestRecord(t *testing.T) {
	path, key := filepath.Join(t.TempDir(), "launch.json"), newKey(t, "the phrase of all machines")
	if _, err := discovery.Read(path); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("Read without a record: %v; want not found", err)
	}
	r, err := discovery.New(2, key)
	if err != nil {
		t.Fatal(err)
	}
	r.Connect([]string{"a:3007", "b:3007", "a:3007"}, false)
	if err := r.Write(path); err != nil {
		t.Fatal(err)
	}
	got, err := discovery.Read(path)
	if diff := cmp.Diff(r, got); err != nil || diff != "" {
		t.Errorf("stored record: %v\n%s", err, diff)
	}
	for what, err := range map[string]error{"different id": got.CheckSame(3, key), "different token": got.CheckSame(2, newKey(t, "another phrase, as long"))} {
		if !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("launched again with %s: %v", what, err)
		}
	}
	if err := errors.Join(got.CheckSame(2, key), got.Forget([]string{"a:3007"})); err != nil || len(got.Targets) != 1 {
		t.Errorf("%v, targets %v", err, got.Targets)
	}
	if err := got.Forget([]string{"b:3007", "c:3007"}); !errors.Is(err, errdefs.ErrNotFound) || !strings.Contains(err.Error(), "b:3007") {
		t.Errorf("removing an unknown target: %v; want not found", err)
	}
	retried := got
	retried.Refused = "another machine is 2 already"
	if err := retried.Retry(3, nil); err != nil || retried.Refused != "" || retried.CheckSame(3, key) != nil || retried.Machine != got.Machine {
		t.Errorf("relaunch with another ID: %+v, %v", retried, err)
	}
	if err := retried.Retry(0, newKey(t, "another phrase, as long")); err != nil || retried.Number != 3 || retried.CheckSame(3, key) == nil {
		t.Errorf("relaunch with another token: %+v, %v", retried, err)
	}
	if got.Connect([]string{"c:3007"}, true); len(got.Targets) != 1 || got.Targets[0] != "c:3007" {
		t.Errorf("targets after replacing them: %v", got.Targets)
	}
	for _, n := range []uint32{0, discovery.MaxNumber + 1} {
		if _, err := discovery.New(n, key); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("launched as %d: %v", n, err)
		}
	}
}

func TestDecide(t *testing.T) {
	peer := func(machine string, number uint32, change func(*gossip.Peer)) gossip.Peer {
		p := gossip.Peer{Notice: gossip.Notice{Machine: machine, Number: number, Name: "node-" + machine}, Online: true}
		if change != nil {
			change(&p)
		}
		return p
	}
	launched := time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	before := func(p *gossip.Peer) { p.LaunchedAt = launched.Add(-time.Second) }
	after := func(p *gossip.Peer) { p.LaunchedAt = launched.Add(time.Second) }
	same := func(p *gossip.Peer) { p.LaunchedAt = launched }
	called := func(change func(*gossip.Peer)) func(*gossip.Peer) {
		return func(p *gossip.Peer) { change(p); p.Name = "own" }
	}
	server := func(p *gossip.Peer) { p.Signed, p.Servers, p.ClusterID = true, []string{"192.0.2.1:3003"}, "one" }
	other := func(p *gossip.Peer) { p.Signed, p.Servers, p.ClusterID = true, []string{"192.0.2.2:3003"}, "two" }
	gone := func(p *gossip.Peer) { server(p); p.Online = false }
	silent, reached, self := gossip.Target{Host: "x:3007", Tried: true}, gossip.Target{Tried: true, Reached: true}, gossip.Target{Tried: true, Self: true}
	for name, tc := range map[string]struct {
		number  uint32
		peers   []gossip.Peer
		targets []gossip.Target
		patient bool
		want    discovery.Decision
		err     error
		waits   string
	}{
		"host 1 creates the cluster":        {number: 1, want: discovery.Decision{Create: true}},
		"checks its targets first":          {number: 1, targets: []gossip.Target{{Host: "x:3007"}}, waits: "checking its targets"},
		"waits for silent targets":          {number: 1, targets: []gossip.Target{silent}, patient: true, waits: "checking its targets"},
		"stops waiting after timeout":       {number: 1, targets: []gossip.Target{silent, self}, want: discovery.Decision{Create: true}},
		"waiting peers are no cluster":      {number: 1, targets: []gossip.Target{reached}, peers: []gossip.Peer{peer("b", 2, nil)}, want: discovery.Decision{Create: true}},
		"a target is a member":              {number: 1, targets: []gossip.Target{reached}, peers: []gossip.Peer{peer("b", 2, server)}, want: discovery.Decision{Servers: []string{"192.0.2.1:3003"}}},
		"others wait for host 1":            {number: 3, peers: []gossip.Peer{peer("b", 2, nil)}, targets: []gossip.Target{silent}, waits: "host 3 is waiting for host 1 to create the cluster; found hosts 2 (node-b); no response yet from x:3007"},
		"others join host 1":                {number: 3, peers: []gossip.Peer{peer("a", 1, server), peer("b", 2, server)}, want: discovery.Decision{Servers: []string{"192.0.2.1:3003"}}},
		"offline server is ignored":         {number: 3, peers: []gossip.Peer{peer("a", 1, gone)}, waits: "waiting for host 1"},
		"number taken by a member":          {number: 3, peers: []gossip.Peer{peer("c", 3, server)}, err: errdefs.ErrConflict},
		"same number, earlier host wins":    {number: 3, peers: []gossip.Peer{peer("a", 3, after)}, waits: "waiting for host 1"},
		"same number, later host fails":     {number: 3, peers: []gossip.Peer{peer("z", 3, before)}, err: errdefs.ErrConflict},
		"same number and time, tie won":     {number: 3, peers: []gossip.Peer{peer("z", 3, same)}, waits: "waiting for host 1"},
		"same number and time, tie lost":    {number: 3, peers: []gossip.Peer{peer("a", 3, same)}, err: errdefs.ErrConflict},
		"name taken by an earlier peer":     {number: 3, peers: []gossip.Peer{peer("b", 2, called(before))}, err: errdefs.ErrConflict},
		"name taken by a later peer":        {number: 3, peers: []gossip.Peer{peer("b", 2, called(after))}, waits: "waiting for host 1"},
		"server decides on a member's name": {number: 3, peers: []gossip.Peer{peer("b", 2, called(server))}, want: discovery.Decision{Servers: []string{"192.0.2.1:3003"}}},
		"two clusters":                      {number: 3, peers: []gossip.Peer{peer("a", 1, server), peer("b", 2, other)}, err: errdefs.ErrConflict},
		"number of an offline host":         {number: 3, peers: []gossip.Peer{peer("c", 3, gone), peer("a", 1, server)}, want: discovery.Decision{Servers: []string{"192.0.2.1:3003"}}},
	} {
		got, err := discovery.Decide(&discovery.Record{Machine: "m", Number: tc.number, LaunchedAt: launched}, "own", tc.peers, tc.targets, tc.patient)
		if !errors.Is(err, tc.err) || !strings.Contains(got.Status, tc.waits) || tc.err == nil && (got.Status == "") != (tc.waits == "") {
			t.Errorf("%s: %+v, %v", name, got, err)
			continue
		}
		got.Status = ""
		if diff := cmp.Diff(tc.want, got); tc.err == nil && diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// invites is a join service that uses an Inviter.
type invites struct {
	clusterv1connect.UnimplementedJoinServiceHandler

	door discovery.Inviter
	// proof, if set, replaces the server's proof, as from a server that does not know the token.
	proof []byte
}

// Invite returns a join token to a client that knows the launch token.
func (i invites) Invite(ctx context.Context, req *clusterv1.InviteRequest) (*clusterv1.InviteResponse, error) {
	if i.proof != nil {
		return &clusterv1.InviteResponse{Proof: i.proof, Token: "bait"}, nil
	}
	proof, err := i.door.Answer(ctx, req.GetProof())
	if err != nil {
		return nil, connect.NewError(connect.CodePermissionDenied, err)
	}
	return &clusterv1.InviteResponse{Proof: proof, Token: "token"}, nil
}

func serve(t *testing.T, i invites) string {
	t.Helper()
	authority, err := auth.NewMemberCA("cluster")
	if err != nil {
		t.Fatal(err)
	}
	identity, err := authority.Issue(types.Member{Role: types.RoleServer, ID: "server"}, time.Hour, nil)
	if err != nil {
		t.Fatal(err)
	}
	mux := http.NewServeMux()
	path, h := clusterv1connect.NewJoinServiceHandler(i)
	mux.Handle(path, discovery.WithTLSState(h))
	srv := httptest.NewUnstartedServer(mux)
	srv.TLS = identity.JoinTLS("http/1.1")
	srv.StartTLS()
	t.Cleanup(srv.Close)
	return srv.Listener.Addr().String()
}

func TestRequestInvite(t *testing.T) {
	key, other := newKey(t, "the phrase of all machines"), newKey(t, "another phrase, as long")
	at := serve(t, invites{door: discovery.Inviter{Key: key}})
	if invite, err := discovery.RequestInvite(t.Context(), at, key, 0); err != nil || invite.Token != "token" {
		t.Errorf("invited with %q, %v", invite.Token, err)
	}
	if _, err := discovery.RequestInvite(t.Context(), at, other, 0); connect.CodeOf(err) != connect.CodePermissionDenied {
		t.Errorf("with the wrong token: %v; want it denied", err)
	}
	if _, err := discovery.RequestInvite(t.Context(), serve(t, invites{proof: []byte("guess")}), key, 0); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("from a server that does not know the token: %v; want it denied", err)
	}
}

func TestOneHostCreates(t *testing.T) {
	for name, tt := range map[string]struct {
		peer  gossip.Peer
		waits string
	}{
		"host 1 is offline":     {gossip.Peer{Notice: gossip.Notice{Number: 1}}, ""},
		"host 1 is online":      {gossip.Peer{Notice: gossip.Notice{Number: 1}, Online: true}, "waiting for host 1"},
		"a lower host waits":    {gossip.Peer{Notice: gossip.Notice{Number: 2}, Online: true}, ""},
		"a lower host creates":  {gossip.Peer{Notice: gossip.Notice{Number: 2, Creates: true}, Online: true}, "waiting for host 2"},
		"a higher host creates": {gossip.Peer{Notice: gossip.Notice{Number: 4, Creates: true}, Online: true}, ""},
	} {
		got, err := discovery.Decide(&discovery.Record{Machine: "m", Number: 3, Creates: true}, "own", []gossip.Peer{tt.peer}, nil, false)
		if err != nil || got.Create != (tt.waits == "") || !strings.Contains(got.Status, tt.waits) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}
