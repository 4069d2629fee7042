package store

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// leaderKey has the Leader record. Its revision fences the leader's writes.
const leaderKey = root + "leader/" + leaderName

const leaderName = "current"

// Leader is the record of the last server that began a term.
type Leader struct {
	Server string `json:"server"`
	RaftID uint64 `json:"raft_id,string"`
	// Address is the HOST:PORT of its cluster port.
	Address string `json:"address"`
	// Resigned means that it has stepped down in an orderly way, and that no server has begun the next term yet.
	Resigned bool `json:"resigned,omitempty"`
	// Term is derived from the record's revision.
	Term types.Term `json:"-"`
}

func (b *base) leaders() collection[Leader] {
	return newCollection[Leader](b.client, "leader", "leader")
}

// WatchLeader calls f with the Leader record and then with each change, until ctx is done.
func (p *Peer) WatchLeader(ctx context.Context, f func(Leader)) error {
	era, err := p.Local.Era(ctx) // it changes only while the store is not replicated
	if err != nil {
		return err
	}
	put := func(r Record[Leader]) {
		r.Value.Term = types.Term{Era: era, Revision: r.Revision}
		f(r.Value)
	}
	return watch(ctx, p.Local.leaders(), Watcher[Leader]{Put: put, Delete: func(string, int64) {}, Reset: func(all []Record[Leader], _ int64) {
		for _, r := range all {
			put(r)
		}
	}})
}

// Term is the store of the leader. Every write is conditional on the term, so a deposed leader changes nothing even before it notices.
type Term struct {
	*Store

	Leader Leader
	// Previous is the record that this term has replaced. It is zero in the first term.
	Previous Leader
	fence    *fence
}

// Lead begins a term, which ends any other. Only the raft leader should call it. ended is called, perhaps repeatedly, when a write shows
// that the term has ended or when the outcome of a write is unknown. The caller must close the Term, and call Load before it uses the caches.
func (p *Peer) Lead(ctx context.Context, address string, ended func(why error)) (_ *Term, err error) {
	t := &Term{Store: newStore(p.cfg, p.Local.etcd, p.Local.seal), Leader: Leader{Server: p.File.ID, RaftID: p.RaftID(), Address: address}}
	t.server = p.File.ID
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("begin a term: %w", err), t.Close())
		}
	}()
	previous, err := orNone(t.leaders().get(ctx, leaderName))
	if err != nil {
		return nil, err
	}
	if t.Leader.Term.Era, err = t.Era(ctx); err != nil {
		return nil, err
	}
	if p.RaftLeader() != p.RaftID() {
		return nil, errdefs.Unavailablef("this server is not the raft leader")
	}
	if err := t.clearSpaceAlarm(ctx); err != nil {
		return nil, err
	}
	previous.Name = leaderName
	if t.Leader.Term.Revision, err = t.leaders().swap(ctx, previous, t.Leader); err != nil {
		return nil, err
	}
	over, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	t.fence = &fence{KV: t.client.KV, revision: t.Leader.Term.Revision, over: over, cancel: cancel, ended: ended}
	t.fence.full = func() bool { return t.etcd.Server.Backend().SizeInUse() >= t.quota/10*9 }
	t.client.KV, t.Previous = t.fence, previous.Value
	return t, nil
}

// Load fills the in-memory caches.
func (t *Term) Load(ctx context.Context) error { return t.load(ctx) }

// Confirm checks with a quorum of servers that the term has not ended. Errors: ErrDeposed, or another error if the result is unknown.
func (t *Term) Confirm(ctx context.Context) error {
	r, err := t.leaders().get(ctx, leaderName)
	if err == nil && r.Revision != t.fence.revision {
		return ErrDeposed
	}
	return err
}

// Resign ends the term, and tells the other servers that a new leader follows.
func (t *Term) Resign(ctx context.Context) error {
	resigned := t.Leader
	resigned.Resigned = true
	_, err := t.leaders().put(ctx, leaderName, resigned)
	return err
}

// Close makes all further writes fail.
func (t *Term) Close() error {
	if t.fence != nil {
		t.fence.cancel(ErrDeposed)
	}
	return t.Store.Close()
}

// ErrDeposed means that the server's term has ended. It is an ErrUnavailable.
var ErrDeposed = errdefs.Unavailablef("this server is no longer the leader; retry the request")

// fence is the KV client of a Term. commit adds its condition to each transaction. The methods accept a nil fence, which allows everything.
type fence struct {
	clientv3.KV

	revision int64
	over     context.Context //nolint:containedctx // the lifetime of the term
	cancel   context.CancelCauseFunc
	ended    func(why error)
	// full reports whether the records use 90% of the size limit. At the limit etcd rejects every put, so no server could begin a term.
	full func() bool
}

// guard adds the term's condition to a transaction, and returns the operations for its else branch.
func (f *fence) guard(when []clientv3.Cmp, then []clientv3.Op) ([]clientv3.Cmp, []clientv3.Op, error) {
	if f == nil {
		return when, nil, nil
	}
	if f.over.Err() != nil {
		return nil, nil, ErrDeposed
	}
	if f.full() && slices.ContainsFunc(then, func(op clientv3.Op) bool { return op.IsPut() && string(op.KeyBytes()) != leaderKey }) {
		return nil, nil, mapError(rpctypes.ErrNoSpace)
	}
	return append([]clientv3.Cmp{unchanged(leaderKey, f.revision)}, when...), []clientv3.Op{clientv3.OpGet(leaderKey)}, nil
}

// check returns ErrDeposed if the response to a guarded transaction shows that the term has ended.
func (f *fence) check(resp *clientv3.TxnResponse) error {
	if f == nil || resp.Succeeded {
		return nil
	}
	if kvs := resp.Responses[0].GetResponseRange().GetKvs(); len(kvs) == 1 && kvs[0].GetModRevision() == f.revision {
		return nil
	}
	f.end(ErrDeposed)
	return ErrDeposed
}

func (f *fence) end(why error) {
	if f != nil {
		f.cancel(why)
		f.ended(why)
	}
}
