package agent

import (
	"context"
	"errors"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/node/pressure"
	"github.com/cloister-dev/cloister/internal/node/volume"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// TestVolumes checks that a sandbox keeps its volumes across a pause, and across a node restart while it is paused.
func TestVolumes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.cfg.VolumesDir = filepath.Join(m.dir, "volumes")
		n := m.boot()
		id := types.NewVolumeID()
		if _, err := n.PutVolume(context.Background(), &agentv1.PutVolumeRequest{Volume: &agentv1.Volume{Id: string(id)}}); err != nil {
			t.Fatal(err)
		}
		mounts := []types.VolumeMount{{Volume: id, Name: "data", Path: "/data", ReadOnly: true, Shared: true}}
		box := n.create(func(r *agentv1.CreateRequest) { r.Volumes = wire.MountsToWire(mounts) })
		want := []engine.Mount{{Dir: filepath.Join(m.cfg.VolumesDir, string(id), "files"), Path: "/data", ReadOnly: true, Shared: true}}
		want[0].Retained = filepath.Join(m.cfg.VolumesDir, string(id), "retained")
		check := func(when string) {
			t.Helper()
			spec, _ := m.host.Spec(box)
			if diff := cmp.Diff(want, spec.Mounts); diff != "" {
				t.Errorf("%s: %s", when, diff)
			}
		}
		check("created")
		if _, err := n.Pause(context.Background(), &agentv1.PauseRequest{Id: string(box)}); err != nil {
			t.Fatal(err)
		}
		n.down()
		n = m.boot()
		resumed, err := n.Resume(context.Background(), &agentv1.ResumeRequest{Id: string(box)})
		if err != nil {
			t.Fatal(err)
		}
		check("resumed")
		if diff := cmp.Diff(mounts, wire.MountsFromWire(resumed.GetSandbox().GetVolumes())); diff != "" {
			t.Errorf("the node reports: %s", diff)
		}
	})
}

// TestCreateWithMissingVolume checks that a missing volume is not reported as a missing image.
func TestCreateWithMissingVolume(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newTestHost(t)
		m.cfg.VolumesDir = filepath.Join(m.dir, "volumes")
		n := m.boot()
		req := request()
		req.Volumes = []*agentv1.VolumeMount{{VolumeId: string(types.NewVolumeID()), Name: "data", Path: "/data"}}
		if _, err := n.Create(context.Background(), req); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("%v; want ErrConflict", err)
		}
		if left := n.jour.Totals().Allocated; left.Sandboxes > 0 {
			t.Errorf("%d sandboxes are left", left.Sandboxes)
		}
	})
}

// TestVolumeOwnedByAnotherNode checks that a node that was declared dead stops the sandbox whose volume another node now owns.
func TestVolumeOwnedByAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, common := newTestHost(t), t.TempDir()
		m.cfg.VolumesDir, m.cfg.StorageDirs = filepath.Join(m.dir, "volumes"), []string{common}
		n := m.boot()
		v := &agentv1.Volume{
			Id: string(types.NewVolumeID()), Sole: true, Storage: &agentv1.Storage{Driver: string(types.StoragePath), Parameters: map[string]string{"dir": common}},
		}
		if _, err := n.PutVolume(context.Background(), &agentv1.PutVolumeRequest{Volume: v}); err != nil {
			t.Fatal(err)
		}
		mount := wire.MountsToWire([]types.VolumeMount{{Volume: types.VolumeID(v.GetId()), Name: "data", Path: "/data"}})
		box, other := n.create(func(r *agentv1.CreateRequest) { r.Volumes = mount }), n.create(func(*agentv1.CreateRequest) {})
		mount[0].Shared = true // on one node at a time, like plugin volumes
		sharing := n.create(func(r *agentv1.CreateRequest) { r.Volumes = mount })
		<-time.After(2 * fenceInterval)
		if _, there := m.host.Spec(box); !there {
			t.Fatal("the sandbox stopped although its node owns the volume")
		}
		elsewhere := volume.New(volume.Config{Node: "elsewhere", Dir: t.TempDir(), Dirs: []string{common}, Disk: pressure.NewDisk(pressure.DiskConfig{})})
		if _, err := elsewhere.PutVolume(context.Background(), &agentv1.PutVolumeRequest{Volume: v, Made: true}); err != nil {
			t.Fatal(err)
		}
		<-time.After(2 * fenceInterval)
		if _, there := m.host.Spec(box); there {
			t.Error("the sandbox keeps running with another node's volume")
		}
		if _, there := m.host.Spec(sharing); there {
			t.Error("the sandbox keeps running with another node's shared volume")
		}
		if _, there := m.host.Spec(other); !there {
			t.Error("a sandbox without that volume stopped")
		}
	})
}
