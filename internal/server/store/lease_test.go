package store

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
)

// attend renews p until the returned function is called.
func attend(t *testing.T, s *Store, p Presence, ttl time.Duration) (leave func()) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Attend(ctx, p, ttl) }()
	left := false
	leave = func() {
		if left {
			return
		}
		left = true
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("Attend: %v", err)
		}
	}
	t.Cleanup(leave)
	return leave
}

func listPresences(t *testing.T, s *Store) []Presence {
	t.Helper()
	all, err := s.Presences(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestAttend(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		p := Presence{Role: types.RoleProxy, ID: "aaaaaa", Name: "edge", Address: "10.0.0.1:80", Version: "v1", Since: start}
		leave := attend(t, s, p, time.Minute)
		polltest.Until(t, "the presence record to exist", func() bool { return len(listPresences(t, s)) == 1 })
		if diff := cmp.Diff([]Presence{p}, listPresences(t, s)); diff != "" {
			t.Error(diff)
		}
		leave()
		if all := listPresences(t, s); len(all) != 1 {
			t.Errorf("presences before the lease expired: %+v, want one", all)
		}
		m := types.Member{Role: p.Role, ID: p.ID}
		for range 2 {
			if err := s.RemovePresence(t.Context(), m); err != nil {
				t.Error(err)
			}
		}
		if all := listPresences(t, s); len(all) != 0 {
			t.Errorf("%+v after it was removed", all)
		}
	})
}

// The record expires after its owner stops renewing it.
func TestPresenceExpiresAfterStop(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		leave := attend(t, s, Presence{Role: types.RoleProxy, ID: "aaaaaa"}, MinTTL)
		polltest.Until(t, "the presence record to exist", func() bool { return len(listPresences(t, s)) == 1 })
		leave()
		polltest.Until(t, "the record is gone", func() bool { return len(listPresences(t, s)) == 0 })
	})
}

// If the lease expires while its owner is alive, as after a host suspend, the record is recreated.
func TestAttendRecreatesExpiredRecord(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		attend(t, s, Presence{Role: types.RoleProxy, ID: "aaaaaa"}, MinTTL)
		polltest.Until(t, "the presence record to exist", func() bool { return len(listPresences(t, s)) == 1 })
		first := leaseOf(t, s)
		if _, err := s.client.Revoke(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		polltest.Until(t, "the presence record to be restored", func() bool { next := leaseOf(t, s); return next != 0 && next != first })
	})
}

func leaseOf(t *testing.T, s *Store) clientv3.LeaseID {
	t.Helper()
	resp, err := s.client.Get(t.Context(), s.presences().key("proxy/aaaaaa"))
	if err != nil {
		t.Fatal(err)
	}
	if len(resp.Kvs) == 0 {
		return 0
	}
	return clientv3.LeaseID(resp.Kvs[0].GetLease())
}

// The later of two owners has the record, so stopping the earlier one does not delete it.
func TestAttendTakesOver(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		p := Presence{Role: types.RoleProxy, ID: "aaaaaa", Name: "before"}
		leave := attend(t, s, p, time.Minute)
		polltest.Until(t, "the first record to exist", func() bool { return len(listPresences(t, s)) == 1 })
		p.Name = "after"
		attend(t, s, p, time.Minute)
		polltest.Until(t, "the second record to exist", func() bool { return listPresences(t, s)[0].Name == "after" })
		leave()
		if all := listPresences(t, s); len(all) != 1 || all[0].Name != "after" {
			t.Errorf("%+v", all)
		}
	})
}

// The record of a crashed process expires after the TTL.
func TestPresenceExpires(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		one := leasedRecord[Presence]{all: s.presences(), name: "proxy/aaaaaa", ttl: MinTTL, log: s.log}
		if _, err := one.grant(t.Context()); err != nil {
			t.Fatal(err)
		}
		if len(listPresences(t, s)) != 1 {
			t.Error("the record does not exist")
		}
		polltest.Until(t, "the record is gone", func() bool { return len(listPresences(t, s)) == 0 })
	})
}

func TestAttendRejectsInvalidInput(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		for name, p := range map[string]Presence{"no role": {ID: "aaaaaa"}, "no id": {Role: types.RoleProxy}} {
			if err := s.Attend(t.Context(), p, time.Minute); !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if err := s.Attend(t.Context(), Presence{Role: types.RoleProxy, ID: "aaaaaa"}, time.Millisecond); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("TTL below the minimum: %v", err)
		}
	})
}
