package keylock

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
)

func TestKeysAreIndependent(t *testing.T) {
	var s Set[int]
	release, ok := s.Try(1)
	if !ok {
		t.Fatal("a new key is locked")
	}
	if _, ok := s.Try(1); ok {
		t.Error("a key was locked twice")
	}
	other, ok := s.Try(2)
	if !ok {
		t.Fatal("the lock of one key blocks another")
	}
	release()
	other()
	if len(s.held) != 0 {
		t.Errorf("%d entries remain after the release", len(s.held))
	}
}

func TestWaitersTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var s Set[string]
		holders := make(chan func(), 3)
		for range cap(holders) {
			go func() {
				release, err := s.Acquire(t.Context(), "key")
				if err != nil {
					t.Error(err)
				}
				holders <- release
			}()
		}
		for range cap(holders) {
			synctest.Wait()
			if len(holders) != 1 {
				t.Fatalf("%d holders, want 1", len(holders))
			}
			(<-holders)()
		}
	})
}

func TestCanceledWait(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var s Set[string]
	if _, err := s.Acquire(ctx, "key"); err != nil {
		t.Fatalf("a free lock: %v", err)
	}
	if _, err := s.Acquire(ctx, "key"); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want the context's error", err)
	}
	s.Busy = func(key string) error { return fmt.Errorf("%s is busy", key) }
	if _, err := s.Acquire(ctx, "key"); err == nil || err.Error() != "key is busy" {
		t.Errorf("got %v, want the error of Busy", err)
	}
}
