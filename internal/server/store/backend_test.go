package store

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func TestBackendRejectsTransactions(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		var many []clientv3.Op
		for i := range 129 {
			many = append(many, clientv3.OpPut(fmt.Sprint("k", i), ""))
		}
		for _, tt := range []struct {
			ops  []clientv3.Op
			want error
		}{
			{many, rpctypes.ErrTooManyOps},
			{[]clientv3.Op{many[0], many[0]}, rpctypes.ErrDuplicateKey},
			{[]clientv3.Op{many[0], clientv3.OpDelete("k", clientv3.WithPrefix())}, rpctypes.ErrDuplicateKey},
			{[]clientv3.Op{many[0], clientv3.OpPut("large", strings.Repeat("x", maxRequestBytes))}, rpctypes.ErrRequestTooLarge},
			{[]clientv3.Op{many[0], clientv3.OpPut("leased", "", clientv3.WithLease(7))}, rpctypes.ErrLeaseNotFound},
		} {
			if _, err := s.client.Txn(t.Context()).Then(tt.ops...).Commit(); !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		}
		if resp, err := s.client.Get(t.Context(), "k0"); err != nil || resp.Count != 0 {
			t.Errorf("a rejected transaction has written: %v, %v", resp, err)
		}
	})
}

func TestBackendReadsRanges(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		_, rev, err := commit(t.Context(), s.client, nil, []clientv3.Op{clientv3.OpPut("k/b", ""), clientv3.OpPut("k/a", ""), clientv3.OpPut("k/c", ""), clientv3.OpPut("l", "")})
		if err != nil {
			t.Fatal(err)
		}
		if _, after, err := commit(t.Context(), s.client, nil, []clientv3.Op{clientv3.OpDelete("missing")}); err != nil || after != rev {
			t.Errorf("a write without effect has revision %d, %v; want %d", after, err, rev)
		}
		for want, opts := range map[string][]clientv3.OpOption{
			"0 false []":            nil,
			"3 false [k/a k/b k/c]": {clientv3.WithPrefix(), clientv3.WithRev(rev)},
			"3 true [k/a k/b]":      {clientv3.WithPrefix(), clientv3.WithLimit(2)},
			"1 false [k/a]":         {clientv3.WithRange("k/b")},
			"3 true [k/c]":          clientv3.WithLastKey(),
			"3 false []":            {clientv3.WithPrefix(), clientv3.WithCountOnly()},
		} {
			resp, err := s.client.Get(t.Context(), "k/", opts...)
			if err != nil {
				t.Fatal(err)
			}
			var keys []string
			for _, kv := range resp.Kvs {
				keys = append(keys, string(kv.GetKey()))
			}
			if got := fmt.Sprint(resp.Count, resp.More, keys); got != want {
				t.Errorf("got %s, want %s", got, want)
			}
		}
	})
}
