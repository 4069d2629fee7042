package chaos

import (
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// healthyCluster returns a two-node cluster without violations. Sandbox r runs on one node, p is paused there, and k was killed.
func healthyCluster() (Promises, *View) {
	record := func(id string, state types.SandboxState) journal.Record {
		return journal.Record{Sandbox: types.Sandbox{
			ID: types.SandboxID(id), NodeID: "n1", State: state, Resources: types.Resources{MemoryBytes: 10, MilliCPU: 1}, Checkpoint: id + "-saved",
		}}
	}
	tag := map[string]string{tagKey: "1"}
	p := Promises{
		Now:   time.Now(),
		Boxes: map[int]Box{1: {ID: "r", Tag: "1", Belief: Running}, 2: {ID: "p", Tag: "1", Belief: Paused}},
		Dead:  map[string]struct{}{"k": {}}, Tags: map[string]struct{}{"1": {}},
	}
	room := types.Resources{MemoryBytes: 20, MilliCPU: 20}
	return p, &View{
		Sandboxes: map[string]client.Sandbox{
			"r": {ID: "r", NodeID: "n1", State: "running", Metadata: tag}, "p": {ID: "p", NodeID: "n1", State: "paused", Metadata: tag},
			"k": {ID: "k", State: "deleted"},
		},
		Nodes: []client.Node{{Name: "one", State: "ready"}, {Name: "two", State: "ready"}},
		Machines: []MachineView{
			{
				Name: "one", NodeID: "n1", Capacity: room, Records: []journal.Record{record("r", "running"), record("p", "paused")},
				Sentries: map[string][]int{"r": {1}}, Groups: []string{"r"}, Links: 2, Spare: 1,
				Checkpoints: map[string]time.Duration{"p-saved": time.Hour},
			},
			{Name: "two", NodeID: "n2", Capacity: room, Checkpoints: map[string]time.Duration{"p-saved": time.Hour}},
		},
		Routed: map[string]bool{"k": false}, Up: 3 * time.Hour,
	}
}

func TestCheck(t *testing.T) {
	set := func(v *View, id string, change func(*client.Sandbox)) {
		s := v.Sandboxes[id]
		change(&s)
		v.Sandboxes[id] = s
	}
	lose := func(v *View) {
		set(v, "r", func(s *client.Sandbox) { s.State, s.EndedAt = "lost", time.Now() })
		v.Machines[0].Records[0].State = "lost"
		v.Machines[0].Sentries, v.Machines[0].Groups, v.Machines[0].Links = nil, nil, 1
	}
	for _, tt := range []struct {
		name  string
		spoil func(*Promises, *View)
		want  []string
	}{
		{"healthy", func(*Promises, *View) {}, nil},
		{"duplicate address", func(p *Promises, v *View) {
			for _, id := range []string{"r", "p"} {
				set(v, id, func(s *client.Sandbox) { s.NetworkAddress = "10.176.0.1" })
			}
			p.Boxes[1], p.Boxes[2] = Box{ID: "r", Belief: Running, Address: "10.176.0.1"}, Box{ID: "p", Belief: Paused, Address: "10.176.0.1"}
		}, []string{"address"}},
		{"address changed", func(p *Promises, _ *View) { p.Boxes[1] = Box{ID: "r", Belief: Running, Address: "10.176.0.1"} }, []string{"address"}},
		{"a node is down", func(_ *Promises, v *View) { v.Nodes[1].State = "down" }, []string{"stuck"}},
		{"forgotten", func(_ *Promises, v *View) { delete(v.Sandboxes, "r") }, []string{"lost", "orphan"}},
		{"lost", func(_ *Promises, v *View) { lose(v) }, []string{"lost"}},
		{"lost with its host", func(p *Promises, v *View) { lose(v); p.Boxes[1] = Box{ID: "r", Excused: true} }, nil},
		{"lost without a time", func(p *Promises, v *View) {
			lose(v)
			p.Boxes[1] = Box{ID: "r", Excused: true}
			set(v, "r", func(s *client.Sandbox) { s.EndedAt = time.Time{} })
		}, []string{"lost"}},
		{"unconfirmed kill", func(p *Promises, v *View) { lose(v); p.Boxes[1] = Box{ID: "r", Belief: Doomed} }, nil},
		{"expired", func(p *Promises, v *View) {
			lose(v)
			p.Boxes[1] = Box{ID: "r", Belief: Running, Ends: p.Now, EndsBy: p.Now}
		}, nil},
		{"early", func(p *Promises, v *View) {
			lose(v)
			p.Boxes[1] = Box{ID: "r", Belief: Running, Ends: p.Now.Add(2 * early), EndsBy: p.Now.Add(2 * early)}
		}, []string{"lost"}},
		{"late", func(p *Promises, _ *View) {
			p.Boxes[1] = Box{ID: "r", Belief: Running, Ends: p.Now.Add(-time.Hour), EndsBy: p.Now.Add(-time.Hour)}
		}, []string{"late"}},
		{"paused in time", func(p *Promises, _ *View) {
			p.Boxes[2] = Box{ID: "p", Belief: Running, Pauses: true, Ends: p.Now, EndsBy: p.Now}
		}, nil},
		{"paused early", func(p *Promises, _ *View) {
			p.Boxes[2] = Box{ID: "p", Belief: Running, Pauses: true, Ends: p.Now.Add(time.Hour), EndsBy: p.Now.Add(time.Hour)}
		}, []string{"lost"}},
		{"soon over", func(p *Promises, _ *View) {
			p.Boxes[1] = Box{ID: "r", Belief: Running, Ends: p.Now.Add(-time.Hour), EndsBy: p.Now}
		}, nil},
		{"unexpected resume", func(p *Promises, _ *View) { p.Boxes[1] = Box{ID: "r", Belief: Paused} }, []string{"lost"}},
		{"paused or running", func(p *Promises, _ *View) { p.Boxes[1] = Box{ID: "r", Belief: Unsure} }, nil},
		{"stuck", func(_ *Promises, v *View) {
			v.Machines[0].Records[1].State = "resuming"
			set(v, "p", func(s *client.Sandbox) { s.State = "resuming" })
		}, []string{"lost", "stuck"}},
		{"the server is behind", func(_ *Promises, v *View) { v.Machines[0].Records[0].State = "paused" }, []string{"orphan", "orphan", "orphan", "stuck"}},
		{"two homes", func(_ *Promises, v *View) { v.Machines[1].Records = v.Machines[0].Records[1:] }, []string{"stuck", "twice"}},
		{"no process", func(_ *Promises, v *View) { v.Machines[0].Sentries = nil }, []string{"lost"}},
		{"a stray process", func(_ *Promises, v *View) { v.Machines[1].Sentries = map[string][]int{"r": {2}} }, []string{"orphan"}},
		{"a stray cgroup", func(_ *Promises, v *View) { v.Machines[0].Groups = []string{"r", "p"} }, []string{"orphan"}},
		{"stray links", func(_ *Promises, v *View) { v.Machines[0].Links = 3 }, []string{"orphan"}},
		{"a tracked connection", func(_ *Promises, v *View) { v.Machines[0].DeadConnections = []string{"tcp"} }, []string{"orphan"}},
		{"a stray checkpoint", func(_ *Promises, v *View) { v.Machines[1].Checkpoints["x"] = time.Hour }, []string{"orphan"}},
		{"stray checkpoint older than the server", func(_ *Promises, v *View) { v.Machines[1].Checkpoints["x"], v.Up = time.Hour, time.Second }, nil},
		{"the seed of a running sandbox", func(_ *Promises, v *View) {
			v.Machines[1].Checkpoints["x"], v.Machines[1].Seeds = time.Hour, map[types.SandboxID]string{"r": "x"}
		}, nil},
		{"the seed of a killed sandbox", func(_ *Promises, v *View) {
			v.Machines[1].Checkpoints["x"], v.Machines[1].Seeds = time.Hour, map[types.SandboxID]string{"k": "x"}
		}, []string{"orphan"}},
		{"a partial checkpoint", func(_ *Promises, v *View) { v.Machines[1].Checkpoints[".partial-x"] = time.Hour }, nil},
		{"an old partial checkpoint", func(_ *Promises, v *View) { v.Machines[1].Checkpoints[".partial-x"] = 2 * time.Hour }, []string{"orphan"}},
		{"a recent checkpoint", func(_ *Promises, v *View) { v.Machines[1].Checkpoints["x"] = time.Second }, nil},
		{"a stray sandbox", func(p *Promises, _ *View) { p.Tags = nil }, []string{"orphan", "orphan"}},
		{"killed but still routed", func(_ *Promises, v *View) { v.Routed["k"] = true }, []string{"orphan"}},
		{"over capacity", func(_ *Promises, v *View) { v.Machines[0].Capacity.MemoryBytes = 9 }, []string{"overcommit"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			p, v := healthyCluster()
			tt.spoil(&p, v)
			var got []string
			for _, violation := range Check(p, v) {
				got = append(got, violation.Rule)
			}
			if diff := cmp.Diff(sorted(tt.want), sorted(got)); diff != "" {
				t.Errorf("(-want +got):\n%s\n%+v", diff, Check(p, v))
			}
		})
	}
}

func TestDuplicateSandboxes(t *testing.T) {
	all := map[string]map[string][]int{"one": {"a": {1}, "b": {2}}, "two": {"c": {3}}}
	if got := Twice(all); got != nil {
		t.Errorf("%+v", got)
	}
	all["two"]["a"] = []int{4}
	if got := Twice(all); len(got) != 1 || got[0].ID != "a" {
		t.Errorf("%+v; want only sandbox a", got)
	}
}

// A migrating sandbox has a process on both nodes, but at most one of them runs.
func TestStoppedProcessIsNotDuplicate(t *testing.T) {
	record := func(state types.SandboxState) []journal.Record {
		return []journal.Record{{Sandbox: types.Sandbox{ID: "a", State: state}}}
	}
	for _, tt := range []struct {
		one, two types.SandboxState
		want     int
	}{
		{"migrating", "migrating", 0}, {"migrating", "running", 0}, {"running", "deleted", 0}, {"running", "running", 1}, {"pausing", "resuming", 1},
	} {
		all := map[string]map[string][]int{"one": {"a": {1}}, "two": {"a": {2}}}
		Standing(all["one"], record(tt.one))
		Standing(all["two"], record(tt.two))
		if got := Twice(all); len(got) != tt.want {
			t.Errorf("%s and %s: %+v", tt.one, tt.two, got)
		}
	}
	both := map[string][]int{"a": {1, 2}}
	Standing(both, record("migrating"))
	if len(Twice(map[string]map[string][]int{"one": both})) != 1 {
		t.Error("two processes of one sandbox on one host were not reported")
	}
}

func TestMissing(t *testing.T) {
	b := Box{Tried: 4, Written: []int{1, 3}}
	for _, tt := range []struct {
		text          string
		lost, strange int
	}{
		{"1\n3\n", 0, 0}, {"1\n2\n3\n4\n", 0, 0}, {"1\n", 1, 0}, {"", 2, 0}, {"1\n3\n5\n", 0, 1}, {"1\n3\n3\n", 0, 1}, {"1\n3\nx\n", 0, 1},
	} {
		if lost, strange := b.missing(tt.text); len(lost) != tt.lost || len(strange) != tt.strange {
			t.Errorf("%q: lost %v, unexpected %q", tt.text, lost, strange)
		}
	}
}

func sorted(all []string) []string {
	out := slices.Clone(all)
	slices.Sort(out)
	return out
}
