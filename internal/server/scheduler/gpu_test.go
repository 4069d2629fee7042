package scheduler

import (
	"fmt"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestPlaceWithGPUs(t *testing.T) {
	withGPUs := func(id, model string, allocated int64) Node {
		n := testNode(id, 0)
		n.Capacity.GPUs, n.Capacity.GPUModel, n.Allocated.GPUs = 2, model, allocated
		return n
	}
	impaired, withdrawn := testNode("impaired", 0), testNode("withdrawn", 7)
	impaired.Problem, withdrawn.Allocated.GPUs = "dns", 1
	nodes := []Node{impaired, withGPUs("h200", "NVIDIA H200", 1), withGPUs("a10", "NVIDIA A10", 0), testNode("plain", 6), withdrawn}
	policy := Policy{Overcommit: Overcommit{CPU: 1, Memory: 4, Disk: 4}}
	for _, tt := range []struct {
		gpus     int64
		model    string
		want     string
		tooLarge bool
	}{
		{0, "", "[plain withdrawn a10 h200 impaired]", false},
		{1, "", "[a10 h200]", false},
		{1, "h200", "[h200]", false},
		{2, "h200", "[]", false},
		{3, "", "[]", true},
		{1, "h100", "[]", true},
	} {
		r := small()
		r.Resources.GPUs, r.Resources.GPUModel = tt.gpus, tt.model
		if d := Place(Snapshot{Nodes: nodes, Policy: policy}, r); fmt.Sprint(d.Candidates) != tt.want || d.TooLarge != tt.tooLarge {
			t.Errorf("%d of %q: got %v, too large: %t; want %s", tt.gpus, tt.model, d.Candidates, d.TooLarge, tt.want)
		}
	}
}

func TestDriverThatGVisorLacksServesContainers(t *testing.T) {
	n, r := testNode("a", 0), small()
	n.Capacity.GPUs, r.Resources.GPUs = 1, 1
	n.Engines, n.MissingEngines = []string{types.EngineContainer.NodeCapability()}, map[string]string{types.MissingGVisorGPU: "unlisted"}
	for engine, want := range map[types.Engine]bool{types.EngineGVisor: false, types.EngineContainer: true} {
		if r.Engine = engine.NodeCapability(); Accepts(&n, Policy{}, &r) != want {
			t.Errorf("%s: want accepted: %t", engine, want)
		}
	}
}
