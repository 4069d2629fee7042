package store

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestCountFirstGVisorInBucket(t *testing.T) {
	onBothBackends(t, func(t *testing.T, s *Store) {
		ctx := t.Context()
		newer := &types.Compatibility{EngineVersion: "v0.0.0-20270101000000-000000000000"}
		builds := []types.Build{
			{ID: "counted", Checkpoint: types.CheckpointMemory},
			{ID: "files", Checkpoint: types.CheckpointFiles},
			{ID: "newer", Checkpoint: types.CheckpointMemory, MadeOn: newer},
			{ID: "on-nodes", Checkpoint: types.CheckpointMemory},
		}
		err := s.CreateTemplate(ctx, types.Template{ID: types.NewTemplateID(), Kind: types.TemplateBuilt, Builds: builds})
		for _, b := range builds[:3] {
			err = errors.Join(err, s.PutStored(ctx, types.BucketCheckpoint{Checkpoint: b.ID}))
		}
		for _, r := range []types.Replica{{ID: "counted", Bucket: true}, {ID: "newer", Bucket: true, MadeOn: newer}, {ID: "on-nodes"}} {
			r.Home, r.Generation, r.Checkpoint = "aaaaaa", 1, "pause-"+string(r.ID)
			err = errors.Join(err, s.CreateReplica(ctx, r))
		}
		if err != nil {
			t.Fatal(err)
		}
		if n, err := s.CountFirstGVisorInBucket(ctx); n != 2 || err != nil {
			t.Errorf("got %d, %v; want a build and a replica", n, err)
		}
	})
}
