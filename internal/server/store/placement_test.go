package store

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestPlacement(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		const id = types.SandboxID("iaaaaaa1")
		if _, err := s.Placement(t.Context(), id); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
		first := types.Placement{ID: id, Node: "bbbbbb", Generation: 5, Stale: []types.NodeID{"aaaaaa"}}
		if err := s.CommitPlacement(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		for _, generation := range []int64{4, 5} {
			if err := s.CommitPlacement(t.Context(), types.Placement{ID: id, Node: "cccccc", Generation: generation}); !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("generation %d: %v", generation, err)
			}
		}
		if err := s.CommitPlacement(t.Context(), types.Placement{ID: id, Node: "aaaaaa", Generation: 6}); err != nil {
			t.Fatal(err)
		}
		p, err := s.Placement(t.Context(), id)
		if err != nil || p.Node != "aaaaaa" || !slices.Equal(p.Stale, []types.NodeID{"bbbbbb"}) {
			t.Errorf("placement %+v, %v; want the previous node listed as stale", p, err)
		}
		if err := s.ChangePlacement(t.Context(), id, func(p *types.Placement) bool { p.DropStale("bbbbbb"); return true }); err != nil {
			t.Fatal(err)
		}
		if all, err := s.Placements(t.Context()); err != nil || len(all) != 1 || len(all[0].Stale) != 0 {
			t.Errorf("%+v, %v", all, err)
		}
		if err := s.ChangePlacement(t.Context(), id, func(*types.Placement) bool { return false }); err != nil {
			t.Fatal(err)
		}
		if err := s.ChangePlacement(t.Context(), id, func(*types.Placement) bool { return false }); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
	})
}

// TestPlacementIsCommittedOnce checks that only one of several writers commits a generation.
func TestPlacementIsCommittedOnce(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		var wg sync.WaitGroup
		won := make(chan types.NodeID, 8)
		for i := range 8 {
			wg.Go(func() {
				node := types.NodeID(rune('a' + i))
				err := s.CommitPlacement(t.Context(), types.Placement{ID: "one", Node: node, Generation: 3})
				if err == nil {
					won <- node
				} else if !errors.Is(err, errdefs.ErrConflict) {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		if p, err := s.Placement(t.Context(), "one"); err != nil || len(won) != 1 || p.Node != <-won {
			t.Errorf("%+v, %v", p, err)
		}
	})
}

func TestReplica(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		r := types.Replica{ID: "one", Home: "aaaaaa", Generation: 4, Checkpoint: "p1", Holders: []types.NodeID{"bbbbbb"}}
		if err := s.CreateReplica(t.Context(), r); err != nil {
			t.Fatal(err)
		}
		if err := s.CreateReplica(t.Context(), r); !errors.Is(err, errdefs.ErrConflict) {
			t.Error(err)
		}
		next := r
		next.Home, next.Generation, next.Holders, next.Returning = "bbbbbb", 5, nil, true
		p := types.Placement{ID: "one", Node: "bbbbbb", Generation: 5}
		if err := s.MoveReplica(t.Context(), r, next, p); err != nil {
			t.Fatal(err)
		}
		// A caller with a stale record writes neither part.
		if err := s.MoveReplica(t.Context(), r, next, types.Placement{ID: "one", Node: "cccccc", Generation: 9}); !errors.Is(err, errdefs.ErrConflict) {
			t.Error(err)
		}
		if err := s.MoveReplica(t.Context(), next, r, types.Placement{ID: "one", Node: "cccccc", Generation: 5}); !errors.Is(err, errdefs.ErrConflict) {
			t.Error(err)
		}
		for what, do := range map[string]func(context.Context) error{
			"remove": func(ctx context.Context) error { return s.RemoveReplica(ctx, r) },
			"update": func(ctx context.Context) error { return s.UpdateReplica(ctx, r, next) },
		} {
			if err := do(t.Context()); !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("%s: %v", what, err)
			}
		}
		if at, err := s.Placement(t.Context(), "one"); err != nil || at.Node != "bbbbbb" {
			t.Errorf("%+v, %v", at, err)
		}
		if all, err := s.Replicas(t.Context()); err != nil || len(all) != 1 || !all[0].Same(next) {
			t.Errorf("%+v, %v", all, err)
		}
		if err := s.RemoveReplica(t.Context(), next); err != nil {
			t.Error(err)
		}
		if err := s.RemoveReplica(t.Context(), next); !errors.Is(err, errdefs.ErrNotFound) {
			t.Error(err)
		}
	})
}

// A node's report and the reconciler both delete the record of an ended sandbox.
func TestConcurrentRemovalsOfAReplicaDoNotConflict(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		r := types.Replica{ID: "one", Home: "aaaaaa", Generation: 4, Checkpoint: "p1"}
		for range 20 {
			if err := s.CreateReplica(t.Context(), r); err != nil {
				t.Fatal(err)
			}
			var removals sync.WaitGroup
			errs := make([]error, 8)
			for i := range errs {
				removals.Go(func() { errs[i] = s.RemoveReplica(t.Context(), r) })
			}
			removals.Wait()
			if left := slices.DeleteFunc(errs, func(err error) bool { return errors.Is(err, errdefs.ErrNotFound) }); len(left) != 1 || left[0] != nil {
				t.Fatalf("results other than ErrNotFound: %v; want one success", left)
			}
		}
	})
}

func TestKillIntents(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		k := types.KillIntent{ID: "one", Node: "aaaaaa"}
		if err := errors.Join(s.PutKillIntent(t.Context(), k), s.PutKillIntent(t.Context(), k)); err != nil {
			t.Fatal(err)
		}
		if all, err := s.KillIntents(t.Context()); err != nil || !slices.Equal(all, []types.KillIntent{k}) {
			t.Errorf("%+v, %v", all, err)
		}
		if err := errors.Join(s.DeleteKillIntent(t.Context(), "one"), s.DeleteKillIntent(t.Context(), "one")); err != nil {
			t.Error(err)
		}
	})
}

func TestBucketCheckpoints(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		one := types.BucketCheckpoint{Checkpoint: "pause-one-3", At: time.Unix(1000, 0).UTC()}
		if err := errors.Join(s.PutStored(t.Context(), one), s.PutStored(t.Context(), one)); err != nil {
			t.Fatal(err)
		}
		if all, err := s.Stored(t.Context()); err != nil || !slices.Equal(all, []types.BucketCheckpoint{one}) {
			t.Errorf("%+v, %v", all, err)
		}
		if err := s.PutStored(t.Context(), types.BucketCheckpoint{}); !errors.Is(err, errdefs.ErrInvalid) {
			t.Error(err)
		}
		if err := errors.Join(s.DeleteStored(t.Context(), one.Checkpoint), s.DeleteStored(t.Context(), one.Checkpoint)); err != nil {
			t.Error(err)
		}
		if all, err := s.Stored(t.Context()); err != nil || len(all) > 0 {
			t.Errorf("%+v, %v", all, err)
		}
	})
}

func TestPins(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		p := types.Pin{Key: "k", Request: "r", Node: "aaaaaa"}
		moved := types.Pin{Key: "k", Request: "r", Node: "cccccc", Answer: "{}"}
		if kept, was, err := s.Pin(t.Context(), p, time.Hour); err != nil || was || kept != p {
			t.Errorf("%+v, %t, %v", kept, was, err)
		}
		other := types.Pin{Key: "k", Request: "s", Node: "bbbbbb"}
		if kept, was, err := s.Pin(t.Context(), other, time.Hour); err != nil || !was || kept != p {
			t.Errorf("%+v, %t, %v", kept, was, err)
		}
		if err := s.ChangePin(t.Context(), other, moved); !errors.Is(err, errdefs.ErrConflict) {
			t.Error(err)
		}
		if err := s.ChangePin(t.Context(), p, moved); err != nil {
			t.Fatal(err)
		}
		// It still expires, because the update retained its lease.
		resp, err := s.client.Get(t.Context(), s.pins().key("k"))
		if err != nil || len(resp.Kvs) != 1 || resp.Kvs[0].GetLease() == 0 {
			t.Errorf("%v, %v", resp, err)
		}
		if kept, was, err := s.Pin(t.Context(), p, time.Hour); err != nil || !was || kept.Node != "cccccc" {
			t.Errorf("%+v, %t, %v", kept, was, err)
		}
		if err := errors.Join(s.Unpin(t.Context(), "k"), s.Unpin(t.Context(), "k")); err != nil {
			t.Error(err)
		}
	})
}

func TestNodeSettingsAreDeleted(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		drain := &types.NodeDrain{StartedAt: time.Now().UTC(), MaxParallel: 2}
		if _, err := s.UpdateNodeSettings(t.Context(), "aaaaaa", func(n *types.NodeSettings) error { n.Drain = drain; return nil }); err != nil {
			t.Fatal(err)
		}
		if all, err := s.NodeSettings(t.Context()); err != nil || all["aaaaaa"].Drain == nil || !all["aaaaaa"].Drain.Active() {
			t.Errorf("%+v, %v", all, err)
		}
		if err := errors.Join(s.DeleteNodeSettings(t.Context(), "aaaaaa"), s.DeleteNodeSettings(t.Context(), "aaaaaa")); err != nil {
			t.Error(err)
		}
	})
}
