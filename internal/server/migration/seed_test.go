package migration

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestPlanWithSeeds(t *testing.T) {
	const older, last, current = "pause-s-1-x", "pause-s-2-x", "pause-s-4-x"
	running := func(v *copyView) { v.paused = nil }
	replicated := func(v *copyView) {
		v.records["s"] = types.Replica{ID: "s", Home: "a", Generation: 4, Checkpoint: current, Holders: []types.NodeID{"b"}, Bucket: true}
		v.nodes[1].replicas[current], v.stored = v.now, []string{last, current}
	}
	for name, tt := range map[string]struct {
		change func(*copyView)
		want   []string
	}{
		"retained while the sandbox runs": {running, nil},
		"attracts the next replica":       {func(*copyView) {}, []string{"guard//s", "guard/b/s"}},
		"deleted after the next replica":  {replicated, []string{"forget/b/" + last, "unstore/a/" + last}},
		"deleted with the sandbox": {
			func(v *copyView) { running(v); v.alive = func(types.SandboxID) bool { return false } },
			[]string{"forget/b/" + last, "unstore/a/" + last},
		},
		"deleted from a full node": {func(v *copyView) { running(v); v.nodes[1].lowDisk = true }, []string{"evict/b/", "forget/b/" + last}},
		"only the newest is retained": {
			func(v *copyView) {
				running(v)
				v.nodes[2].replicas[older], v.stored = time.Time{}, []string{older, last}
			},
			[]string{"forget/c/" + older, "unstore/a/" + older},
		},
		"a slow copy starts no other": {func(v *copyView) {
			v.copying, v.writing, v.stored = map[types.SandboxID]types.NodeID{"s": "b"}, map[string]struct{}{"s": {}}, []string{older, last, current}
			v.skip = func(key string) bool { return key == "guard/b/s" }
		}, nil},
		"a copy to a silent node does": {func(v *copyView) {
			v.copying, v.nodes[1].ready = map[types.SandboxID]types.NodeID{"s": "b"}, false
		}, []string{"guard//s", "guard/c/s"}},
	} {
		t.Run(name, func(t *testing.T) {
			v := viewOf()
			v.paused[0].Checkpoint, v.limits.Bucket, v.stored, v.nodes[1].replicas[last] = current, true, []string{last}, time.Time{}
			tt.change(v)
			var got []string
			for _, j := range planCopies(v, 10) {
				got = append(got, j.key())
			}
			slices.Sort(got)
			if d := cmp.Diff(tt.want, got); d != "" {
				t.Errorf("-want +got:\n%s", d)
			}
		})
	}
}
