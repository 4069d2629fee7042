package store

import (
	"context"
	"errors"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// faultyKV passes each transaction to commit, which may run it.
type faultyKV struct {
	clientv3.KV
	commit func(context.Context, clientv3.Txn) (*clientv3.TxnResponse, error)
}

func (kv faultyKV) Txn(ctx context.Context) clientv3.Txn {
	txn := kv.KV.Txn(ctx)
	return &faultyTxn{txn: txn, commit: func() (*clientv3.TxnResponse, error) { return kv.commit(ctx, txn) }}
}

type faultyTxn struct {
	txn    clientv3.Txn
	commit func() (*clientv3.TxnResponse, error)
}

func (t *faultyTxn) If(cs ...clientv3.Cmp) clientv3.Txn     { t.txn.If(cs...); return t }
func (t *faultyTxn) Then(ops ...clientv3.Op) clientv3.Txn   { t.txn.Then(ops...); return t }
func (t *faultyTxn) Else(ops ...clientv3.Op) clientv3.Txn   { t.txn.Else(ops...); return t }
func (t *faultyTxn) Commit() (*clientv3.TxnResponse, error) { return t.commit() }

func TestWriteSurvivesCancellation(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		caller, hangUp := context.WithCancel(t.Context())
		s.client.KV = faultyKV{s.client.KV, func(ctx context.Context, txn clientv3.Txn) (*clientv3.TxnResponse, error) {
			resp, err := txn.Commit()
			hangUp()
			return resp, errors.Join(err, ctx.Err())
		}}
		if err := s.PutNode(caller, types.Node{ID: "aaaaaa"}); err != nil {
			t.Errorf("context canceled during a committed write: %v, want nil", err)
		}
		if err := s.PutNode(caller, types.Node{ID: "bbbbbb"}); !errors.Is(err, context.Canceled) || errors.Is(err, ErrUnconfirmed) {
			t.Errorf("context canceled before the write: %v", err)
		}
		if all, err := s.Nodes(t.Context()); err != nil || len(all) != 1 {
			t.Errorf("stored %+v, %v; want only the first node", all, err)
		}
	})
}

func TestUnconfirmedWrites(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		kv := s.client.KV
		for name, tt := range map[string]struct {
			fault, kind          error
			applied, unconfirmed bool
		}{
			"timeout":                        {context.DeadlineExceeded, errdefs.ErrUnavailable, false, true},
			"leader change":                  {rpctypes.ErrTimeoutDueToLeaderFail, errdefs.ErrUnavailable, true, true},
			"too large":                      {rpctypes.ErrRequestTooLarge, errdefs.ErrInvalid, false, false},
			"full store":                     {rpctypes.ErrNoSpace, errdefs.ErrExhausted, false, false},
			"the write that fills the store": {rpctypes.ErrNoSpace, errdefs.ErrExhausted, true, true},
		} {
			s.client.KV = faultyKV{kv, func(_ context.Context, txn clientv3.Txn) (*clientv3.TxnResponse, error) {
				if tt.applied {
					if _, err := txn.Commit(); err != nil {
						t.Error(err)
					}
				}
				return nil, tt.fault
			}}
			if err := s.PutNode(t.Context(), types.Node{ID: "aaaaaa", Name: name}); !errors.Is(err, tt.kind) || errors.Is(err, ErrUnconfirmed) != tt.unconfirmed {
				t.Errorf("%s: %v; want %v, unconfirmed: %t", name, err, tt.kind, tt.unconfirmed)
			}
		}
	})
}
