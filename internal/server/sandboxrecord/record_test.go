package sandboxrecord

import (
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// life applies the events of one sandbox, a second apart.
type life struct {
	Record

	box  types.Sandbox
	now  time.Time
	last map[types.NodeID]int64
}

func newLife() *life {
	l := &life{box: types.Sandbox{NodeID: "a", Resources: types.Resources{MemoryBytes: 512 << 20, DiskBytes: 1 << 30}}, last: map[types.NodeID]int64{}}
	l.node("created", types.StateCreating, "", activity.Activity{})
	l.node("started", types.StateRunning, "", activity.Activity{})
	return l
}

// node applies an event of the sandbox's node.
func (l *life) node(kind string, state types.SandboxState, cause types.Cause, a activity.Activity) {
	l.box.State, l.box.Cause, l.box.Generation, l.now = state, cause, l.box.Generation+1, l.now.Add(time.Second)
	a.Previous = l.last[l.box.NodeID]
	l.last[l.box.NodeID]++
	l.Apply(&Event{NewUpdate(&l.box, &a), kind, l.now, l.last[l.box.NodeID]})
}

func (l *life) server(kind string, state types.SandboxState) {
	box := l.box
	box.State = state
	l.Apply(&Event{NewUpdate(&box, nil), kind, l.now, 0})
}

func (l *life) kill(u activity.Usage, c activity.CommandCounts) {
	l.node("killed", types.StateDeleted, "", activity.Activity{Usage: u, Commands: &activity.CommandLog{CommandCounts: c}})
}

func (l *life) kinds() string {
	var kinds []string
	for _, d := range l.Disturbances() {
		kinds = append(kinds, d.Kind)
	}
	return strings.Join(kinds, " ")
}

func TestMeasurementsThatDisturb(t *testing.T) {
	const s = time.Second
	timedOut := activity.CommandCounts{Total: 1, TimedOut: 1}
	for name, tt := range map[string]struct {
		usage    activity.Usage
		commands activity.CommandCounts
		want     string
	}{
		"a wrong answer":                      {activity.Usage{CPU: s, PeakMemory: 512 << 20}, activity.CommandCounts{Total: 3, Failed: 3}, ""},
		"an endless loop":                     {activity.Usage{CPU: 60 * s, Waited: s / 2, Throttled: 5 * s}, timedOut, ""},
		"a short wait":                        {activity.Usage{CPU: s, Waited: 4 * s}, activity.CommandCounts{}, ""},
		"a wait that is a small part":         {activity.Usage{CPU: 60 * s, Waited: 20 * s}, activity.CommandCounts{}, ""},
		"work at its own limit":               {activity.Usage{CPU: 60 * s, Throttled: 60 * s}, activity.CommandCounts{}, ""},
		"a long wait":                         {activity.Usage{CPU: 5 * s, Waited: 5 * s}, activity.CommandCounts{}, KindStarved},
		"a timeout on a busy node":            {activity.Usage{CPU: 9 * s, Waited: s}, timedOut, KindStarved},
		"a timeout at its own limit":          {activity.Usage{CPU: 10 * s, Throttled: 5 * s}, timedOut, KindThrottled},
		"a write that failed between samples": {activity.Usage{}, activity.CommandCounts{NoSpace: 1}, KindDiskFull},
		"a damaged image":                     {activity.Usage{Damaged: true}, activity.CommandCounts{}, KindDamaged},
		"too many connections":                {activity.Usage{Dropped: 3}, activity.CommandCounts{}, KindDropped},
		"a restart of the proxy":              {activity.Usage{}, activity.CommandCounts{Total: 1, Disconnected: 1}, KindDisconnected},
		"a full disk":                         {activity.Usage{PeakDisk: 950 << 20}, activity.CommandCounts{}, KindDiskFull},
		"a killed process and a denied one":   {activity.Usage{OOMKills: 1, Denied: 1}, activity.CommandCounts{}, "out_of_memory denied"},
	} {
		l := newLife()
		if l.kill(tt.usage, tt.commands); l.kinds() != tt.want || l.Incomplete() != "" || l.End != "killed" || l.Commands.Stale {
			t.Errorf("%s: %q in %+v; want %q", name, l.kinds(), l.Record, tt.want)
		}
	}
}

func TestEventsThatDisturb(t *testing.T) {
	none := activity.Activity{}
	for name, tt := range map[string]struct {
		events     func(*life)
		kinds, end string
		incomplete bool
	}{
		"a pause on request": {func(l *life) {
			l.node("paused", types.StatePaused, types.CauseRequest, none)
			l.node("resumed", types.StateRunning, "", none)
		}, "", "killed", false},
		"a freeze": {func(l *life) {
			l.node("frozen", types.StateRunning, types.CauseLowDisk, none)
			l.node("thawed", types.StateRunning, "", none)
		}, KindFrozen, "killed", false},
		"a kill during a restart of the daemon": {func(l *life) { l.server("kill_wanted", types.StateDeleted) }, "", "killed", false},
		"a partition": {func(l *life) {
			l.server("lost", types.StateLost)
			l.server("found", types.StateRunning)
		}, KindLost, "killed", false},
		"a power loss":            {func(l *life) { l.node("lost", types.StateLost, types.CauseHostFailure, none) }, KindLost, "lost", true},
		"a crash":                 {func(l *life) { l.node("failed", types.StateFailed, types.CauseCrash, none) }, KindLost, "failed", false},
		"no memory":               {func(l *life) { l.node("failed", types.StateFailed, types.CauseOutOfMemory, none) }, KindOutOfMemory, "failed", false},
		"a recovery":              {func(l *life) { l.node("recovered", types.StatePaused, types.CauseRecovery, none) }, KindLost, "killed", true},
		"a restore from a backup": {func(l *life) { l.last["a"]++ }, "", "killed", true},
		"a node of 0.5":           {func(l *life) { l.Apply(&Event{NewUpdate(&l.box, nil), "adopted", l.now, 2}) }, "", "killed", true},
	} {
		l := newLife()
		tt.events(l)
		if l.kill(activity.Usage{}, activity.CommandCounts{}); l.kinds() != tt.kinds || l.End != tt.end || (l.Incomplete() != "") != tt.incomplete {
			t.Errorf("%s: %q, ended by %q, incomplete: %q", name, l.kinds(), l.End, l.Incomplete())
		}
	}
}

func TestNodeThatNeverReturns(t *testing.T) {
	for _, kind := range []string{"lost", "kill_wanted"} {
		l := newLife()
		l.server(kind, map[string]types.SandboxState{"lost": types.StateLost, "kill_wanted": types.StateDeleted}[kind])
		if l.kinds() != KindLost || l.Incomplete() == "" || l.End == "" {
			t.Errorf("after %s: %q in %+v", kind, l.kinds(), l.Record)
		}
	}
}

func TestTimeoutDisturbsOnlyARunningCommand(t *testing.T) {
	for running, want := range []string{"", KindExpired} {
		killed, paused := newLife(), newLife()
		a := activity.Activity{Commands: &activity.CommandLog{CommandCounts: activity.CommandCounts{Total: 1, Running: int64(running)}}}
		killed.node("timed_out", types.StateDeleted, "", a)
		paused.node("paused", types.StatePaused, types.CauseTimeout, a)
		if paused.kill(activity.Usage{}, activity.CommandCounts{Total: 1}); killed.kinds() != want || paused.kinds() != want {
			t.Errorf("%d running: %q after a kill, and %q after a pause", running, killed.kinds(), paused.kinds())
		}
	}
}

func TestResizeKeepsTheLimitsThatWereReached(t *testing.T) {
	l := newLife()
	l.node("paused", types.StatePaused, types.CauseRestart, activity.Activity{Usage: activity.Usage{OOMKills: 1, PeakDisk: 1 << 30}})
	l.box.Resources = types.Resources{MemoryBytes: 2 << 30, DiskBytes: 10 << 30}
	l.kill(activity.Usage{PeakDisk: 1 << 30}, activity.CommandCounts{})
	if d := l.Disturbances(); len(d) != 2 || !strings.Contains(d[0].Message, "512 MiB") || !strings.Contains(d[1].Message, "1024 MiB") {
		t.Errorf("%+v", d)
	}
}

// The source's last event can arrive after the end on the target.
func TestLateEventOfAMove(t *testing.T) {
	l := newLife()
	l.node("departed", types.StateMigrating, types.CauseMove, activity.Activity{})
	left := l.box
	l.box.NodeID = "b"
	l.node("received", types.StateMigrating, types.CauseMove, activity.Activity{})
	l.node("arrived", types.StateRunning, "", activity.Activity{})
	l.kill(activity.Usage{CPU: 1}, activity.CommandCounts{})
	l.Apply(&Event{NewUpdate(&left, &activity.Activity{Usage: activity.Usage{CPU: 2}, Previous: 3}), "forgotten", l.now, 4})
	if l.NodeID != "b" || l.State != types.StateDeleted || l.CPU != 3 || l.Moves != 1 || l.Incomplete() != "" || l.kinds() != "" {
		t.Errorf("%+v", l.Record)
	}
}

func TestCommandsOfSeveralBoots(t *testing.T) {
	l := newLife()
	for _, log := range []struct{ boot, texts string }{{"x", "a"}, {"x", "ab"}, {"", ""}, {"y", "c"}, {"y", "cd"}} {
		commands := &activity.CommandLog{Boot: log.boot, CommandCounts: activity.CommandCounts{Total: int64(len(log.texts))}}
		for _, c := range log.texts {
			commands.Latest = append(commands.Latest, activity.Command{Text: string(c)})
		}
		l.node("paused", types.StatePaused, types.CauseRequest, activity.Activity{Commands: commands})
	}
	var texts []string
	for _, c := range l.Latest {
		texts = append(texts, c.Text)
	}
	if strings.Join(texts, "") != "abcd" || l.Commands.Counts().Total != 4 {
		t.Errorf("%q, %+v", texts, l.Commands)
	}
}
