package vms

import (
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// TestMovableUnderKVM checks a live move from a node with AVX2 to one that has another gVisor, as during a rolling upgrade.
func TestMovableUnderKVM(t *testing.T) {
	for name, tt := range map[string]struct {
		flags    string
		recorded bool
		want     string
	}{
		"the same CPU":                      {"sse2 avx2", false, ""},
		"the VM was started by version 0.2": {"sse2", false, "lacks the feature avx2"},
		"the target checks the guest's CPU": {"sse2", true, ""},
	} {
		c, err := cluster.New(t.Context(), cluster.Config{})
		if err != nil {
			t.Fatal(err)
		}
		v := types.VM{ID: types.NewVMID(), Node: "aaaaaa"}
		for id, flags := range map[types.NodeID]string{"aaaaaa": "sse2 avx2", "bbbbbb": tt.flags} {
			c.Nodes.Register(types.Node{
				ID: id, CPUFeatures: strings.Fields(flags), Engines: []string{"gvisor"}, EngineVersions: map[string]string{"gvisor": string(id)},
			}, nil, time.Now())
		}
		running := nodeVM{status: types.VMStatus{State: types.VMRunning}, cpuRecorded: tt.recorded}
		vs := &Manager{cluster: c, nodes: map[types.NodeID]*node{
			"aaaaaa": {reachable: true, accel: "kvm", vms: map[types.VMID]nodeVM{v.ID: running}},
			"bbbbbb": {reachable: true, accel: "kvm"},
		}}
		if err := vs.checkMovable(&v, "bbbbbb"); (err == nil) != (tt.want == "") || err != nil && !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", name, err, tt.want)
		}
	}
}
