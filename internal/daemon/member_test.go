package daemon

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/leader"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestNodeRejectsADeposedLeader checks both ways in which a server reaches a node that has seen term 10: its link, and its direct port.
func TestNodeRejectsADeposedLeader(t *testing.T) {
	for revision, want := range map[int64]bool{9: false, 10: true} {
		ca, log := servertest.NewAuthority(t), slog.New(slog.DiscardHandler)
		server, serverErr := ca.IssueInTerm(types.Member{Role: types.RoleServer, ID: "aaaaaa"}, time.Hour, types.Term{Revision: revision})
		node, nodeErr := ca.Issue(types.Member{Role: types.RoleNode, ID: "bbbbbb"}, time.Hour, nil)
		port, err := listenTCP(t.Context(), "cluster-addr", "127.0.0.1:0")
		if err = errors.Join(serverErr, nodeErr, err); err != nil {
			t.Fatal(err)
		}
		d := (&process{settings: &config.Config{DataDir: t.TempDir(), NodeAddr: "127.0.0.1:0"}, log: log}).newRoles()
		m := &memberRole{identity: node, tracker: leader.Open(filepath.Join(d.cfg.DataDir, termFile), log)}
		m.tracker.Observe(leader.State{Term: types.Term{Revision: 10}, Leader: port.Addr().String()})
		if err := d.linkMember(t.Context(), m); err != nil {
			t.Fatal(err)
		}
		hub := link.NewHub(link.HubConfig{Self: server.Member(), TLS: server.ServerTLS(), ClientTLS: server.ClientTLS, Identify: auth.MemberOf, Logger: log})
		ctx, stop := context.WithTimeout(t.Context(), time.Minute)
		var loops sync.WaitGroup
		loops.Go(func() { _ = hub.Serve(ctx, port) })
		loops.Go(func() { _ = m.listener.Serve(ctx, m.direct) })
		got := reachesDirectly(ctx, server, hub, m)
		for want && !got && retry.Wait(ctx, time.Millisecond) { // a dial can time out on a busy host
			got = reachesDirectly(ctx, server, hub, m)
		}
		if got != want {
			t.Errorf("term %d reaches the direct port: %t, want %t", revision, got, want)
		}
		loops.Go(func() { _ = m.link.Run(ctx) })
		if got := awaitLink(ctx, m); got != want || ctx.Err() != nil {
			t.Errorf("term %d gets a link: %t, want %t; %v", revision, got, want, m.link.Err())
		}
		stop()
		loops.Wait()
	}
}

// reachesDirectly reports whether a node without a link responds to a server.
func reachesDirectly(ctx context.Context, server *auth.Identity, hub *link.Hub, m *memberRole) bool {
	dialer := link.NewNodeDialer(link.NodeDialerConfig{TLS: server.ClientTLS, Via: hub})
	client := dialer.ArtifactClient(link.Endpoint{Node: types.NodeID(m.identity.Member().ID), Address: m.direct.Addr().String()})
	defer client.CloseIdleConnections()
	req, _ := http.NewRequestWithContext(ctx, http.MethodOptions, link.BaseURL+upgrade.Path, nil)
	resp, err := client.Do(req)
	return err == nil && resp.Body.Close() == nil
}

// awaitLink waits until a member has connected or has rejected the server's term, and reports whether it has connected.
func awaitLink(ctx context.Context, m *memberRole) bool {
	for !m.link.Connected() {
		if err := m.link.Err(); err != nil && strings.Contains(err.Error(), "no longer the leader") || !retry.Wait(ctx, time.Millisecond) {
			return false
		}
	}
	return true
}
