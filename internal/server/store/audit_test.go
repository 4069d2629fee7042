package store

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestAuditHead(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		if _, err := s.AuditHead(t.Context()); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("new store: %v, want ErrNotFound", err)
		}
		for line := range int64(2) {
			want := types.AuditHead{Line: line, Hash: "ab", Closed: true, Files: []types.AuditFile{{First: 1, Prev: "cd"}}}
			if err := s.PutAuditHead(t.Context(), want); err != nil {
				t.Fatal(err)
			}
			if got, err := s.AuditHead(t.Context()); err != nil || !cmp.Equal(got, want) {
				t.Errorf("%+v, %v; want %+v", got, err, want)
			}
		}
	})
}

// electing drops the first writes, like raft during an election.
type electing struct {
	clientv3.KV

	drops int
}

func (e *electing) Put(ctx context.Context, _, _ string, _ ...clientv3.OpOption) (*clientv3.PutResponse, error) {
	if e.drops--; e.drops < 0 {
		return &clientv3.PutResponse{}, nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

// The audit log is locked while its head is written, and a new leader's first events wait for that lock.
func TestAuditHeadOfAReplicaDoesNotOutlastAnElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kv := &electing{drops: 3}
		ar := &AuditRecords{base: &base{client: &clientv3.Client{KV: localReads{KV: kv}}}, server: "aaaaaa"}
		brief, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		began := time.Now()
		if err := ar.PutAuditHead(brief, types.AuditHead{}); err == nil || time.Since(began) != time.Millisecond {
			t.Errorf("with a timeout of 1 ms: %v after %s", err, time.Since(began))
		}
		if err := ar.PutAuditHead(t.Context(), types.AuditHead{}); err != nil || kv.drops >= 0 {
			t.Errorf("with two more dropped writes: %v", err)
		}
	})
}
