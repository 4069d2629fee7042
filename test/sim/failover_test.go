package sim

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// replica is one of several servers without its control plane: an etcd member on loopback, and a history that follows the log.
type replica struct {
	server   types.Server
	cfg      store.Config
	peer     *store.Peer
	history  *history.History
	audit    *audit.Log
	follower *replication.Follower
}

func check(tb testing.TB, errs ...error) {
	tb.Helper()
	if err := errors.Join(errs...); err != nil {
		tb.Fatal(err)
	}
}

// persist repeats a change of the membership, which etcd allows only after the members have been connected for some seconds.
func persist(tb testing.TB, change func() error) {
	tb.Helper()
	err := change()
	for end := time.Now().Add(time.Minute); err != nil && time.Now().Before(end) && retry.Wait(tb.Context(), time.Second/4); {
		err = change()
	}
	check(tb, err)
}

func newReplica(tb testing.TB, i int) *replica {
	tb.Helper()
	l, err := (&net.ListenConfig{}).Listen(tb.Context(), "tcp", "127.0.0.1:0")
	check(tb, err)
	r := &replica{
		server: types.Server{ID: "peer0" + strconv.Itoa(i), StoreAddress: l.Addr().String()},
		cfg:    store.Config{Dir: tb.TempDir(), Logger: slog.New(slog.DiscardHandler)},
	}
	r.history, err = history.Open(tb.Context(), history.Config{Path: filepath.Join(tb.TempDir(), "history.db"), Logger: r.cfg.Logger, Replicated: true})
	check(tb, err, l.Close())
	tb.Cleanup(func() { check(tb, r.history.Close()) })
	return r
}

// firstEntry opens the audit log, and starts the replication log. Every replica is empty, so none has to copy the leader's files.
func (r *replica) firstEntry(tb testing.TB, heads *store.Store) []byte {
	tb.Helper()
	var err error
	r.audit, err = audit.Open(tb.Context(), audit.Config{Dir: tb.TempDir(), Heads: heads, Log: r.cfg.Logger, Replicated: true})
	check(tb, err)
	first, err := replication.Start(tb.Context(), r.history, r.audit)
	check(tb, err)
	return first
}

func (r *replica) open(tb testing.TB, members string) {
	tb.Helper()
	err := store.PeerFile{ID: r.server.ID, Members: members}.Write(r.cfg.Dir)
	check(tb, err)
	r.peer, err = store.OpenPeer(tb.Context(), store.PeerConfig{Config: r.cfg, Listen: r.server.StoreAddress, Address: r.server.StoreAddress})
	check(tb, err)
	r.firstEntry(tb, r.peer.Local)
	r.follower, err = replication.NewFollower(tb.Context(), replication.FollowerConfig{Entries: r.peer.Local, History: r.history, Audit: r.audit, Log: r.cfg.Logger})
	check(tb, err)
	var following sync.WaitGroup
	following.Go(func() { r.follower.Run(tb.Context()) })
	tb.Cleanup(func() { following.Wait(); check(tb, r.peer.Close()) })
}

// threeReplicas returns three voters, of which the first is the raft leader.
func threeReplicas(tb testing.TB) []*replica {
	tb.Helper()
	ctx, first := tb.Context(), newReplica(tb, 0)
	single, err := store.Open(ctx, first.cfg)
	check(tb, err)
	token := store.Token{ID: "token", Role: types.RoleServer, Hash: "hash", ExpiresAt: time.Now().Add(time.Hour)}
	check(tb, single.CreateToken(ctx, token), single.Replicate(ctx, first.server, first.firstEntry(tb, single)), single.Close())
	first.open(tb, "")
	all, st := []*replica{first, newReplica(tb, 1), newReplica(tb, 2)}, first.peer.Local
	for _, r := range all[1:] {
		admission := store.Admission{TokenID: token.ID, TokenHash: token.Hash, Member: store.Member{Role: types.RoleServer, ID: r.server.ID}}
		persist(tb, func() (err error) {
			r.server, err = st.AddServer(ctx, r.server, admission, time.Now())
			return err
		})
		for _, name := range store.SharedFiles() {
			text, err := os.ReadFile(filepath.Join(first.cfg.Dir, name))
			to := filepath.Join(r.cfg.Dir, name)
			check(tb, err, os.MkdirAll(filepath.Dir(to), 0o700), os.WriteFile(to, text, 0o600))
		}
		r.open(tb, st.InitialMembers(r.server))
		persist(tb, func() error { return st.PromoteServer(ctx, r.server.RaftID) })
	}
	return all
}

// lead begins a term, and gives its store and log to a server.
func (r *replica) lead(tb testing.TB, to *restartable) (end func()) {
	tb.Helper()
	ctx, cancel := context.WithCancel(tb.Context())
	term, err := r.peer.Lead(ctx, "", func(error) {})
	check(tb, err)
	check(tb, term.Load(ctx))
	writer, err := replication.NewWriter(ctx, term, r.follower)
	check(tb, err)
	var writing sync.WaitGroup
	writing.Go(func() { writer.Run(ctx) })
	to.store, to.history, to.events = term.Store, r.history, writer
	return func() { cancel(); writing.Wait(); check(tb, term.Close()) }
}

// BenchmarkNewLeader is BenchmarkRebuild with three servers, of which another one leads in each iteration. It includes a transfer of the
// raft leadership, but not the timeout before an election.
func BenchmarkNewLeader(b *testing.B) {
	r, all := newRestartable(b), threeReplicas(b)
	turn, end := 0, all[0].lead(b, r)
	r.measureRestarts(b, func() {
		end()
		old, next := all[turn%3], all[(turn+1)%3]
		check(b, old.peer.MoveRaftLeader(b.Context(), next.peer.RaftID()))
		turn, end = turn+1, next.lead(b, r)
	})
	end()
}

// TestRemovedReplicaOpensOffline removes the raft leader, which is certain to log its own removal.
func TestRemovedReplicaOpensOffline(t *testing.T) {
	t.Parallel()
	ctx, r := t.Context(), threeReplicas(t)[0]
	r.server.RaftID = r.peer.RaftID()
	persist(t, func() error {
		err := r.peer.Local.RemoveServer(ctx, r.server) // its last write fails
		if len(r.peer.Local.RaftMembers()) == 2 {
			return nil
		}
		return err
	})
	if err := r.peer.Run(ctx); err == nil {
		t.Fatal("the removed replica still runs")
	}
	offline, single := r.cfg, r.cfg
	offline.Dir, single.Dir = t.TempDir(), t.TempDir()
	check(t, os.CopyFS(offline.Dir, os.DirFS(r.cfg.Dir)), os.Chmod(filepath.Join(offline.Dir, store.SharedFiles()[0]), 0o600))
	peer, err := store.OpenPeer(ctx, store.PeerConfig{Config: offline})
	check(t, err)
	entries, err := peer.Local.ReadLog(ctx, 0, 10)
	check(t, err, peer.CopyTo(ctx, single), peer.Close())
	st, err := store.Open(ctx, single)
	check(t, err)
	tokens, err := st.Tokens(ctx)
	if check(t, err, st.Close()); len(tokens) != 1 || len(entries) != 1 {
		t.Errorf("got %d tokens and %d log entries; want one of each", len(tokens), len(entries))
	}
}
