package cluster

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

// TestDrainReportsEachReasonOnce checks that a blocker is reported once, even if its numbers change.
func TestDrainReportsEachReasonOnce(t *testing.T) {
	reported := make(map[string]struct{})
	failed := func(id, reason string) *client.Drain {
		return &client.Drain{Failed: []client.DrainFailure{{ID: id, Reason: reason}}}
	}
	for _, tt := range []struct {
		drain *client.Drain
		want  string
	}{
		{&client.Drain{}, ""},
		{failed("a", "no answer"), "sandbox a cannot move now: no answer"},
		{failed("a", "no answer for 2 s"), ""},
		{failed("b", "no answer"), "sandbox b cannot move now: no answer"},
		{&client.Drain{Stuck: "full: 3 of 8 free"}, "nothing can be moved now: full: 3 of 8 free"},
		{&client.Drain{Stuck: "full: 4 of 8 free"}, ""},
	} {
		if got := newDrainReason(tt.drain, reported); got != tt.want {
			t.Errorf("%+v: %q, want %q", tt.drain, got, tt.want)
		}
	}
}

func TestWrapped(t *testing.T) {
	words := strings.Fields(strings.Repeat("avx512_vp2intersect ", 20))
	lines := wrapped(words)
	if got := strings.Fields(strings.Join(lines, " ")); len(got) != len(words) || len(lines) != 5 {
		t.Errorf("%d words in %d lines: %q", len(got), len(lines), lines)
	}
	for _, line := range lines {
		if len(line) > 90 {
			t.Errorf("line has %d characters, want at most 90", len(line))
		}
	}
	if got := wrapped(nil); len(got) != 1 || got[0] != "" {
		t.Errorf("wrapped(nil) = %q, want one empty line", got)
	}
}

func TestNodesShowFreeDiskAndClock(t *testing.T) {
	for ahead, want := range map[float64]string{0: "-", 600: "10m00s ahead", -600: "10m00s behind"} {
		n := client.Node{UsedDisk: 0.75, ClockAheadSeconds: ahead}
		n.Machine.DiskBytes = 8 << 30
		var table strings.Builder
		nodeTable(&table, []client.Node{n}, false)
		if !strings.Contains(table.String(), "\t2GiB\t0%\t"+want+"\t") {
			t.Errorf("%q; want 2GiB free, and the clock as %s", table.String(), want)
		}
	}
}

func TestContentionIsShown(t *testing.T) {
	for want, n := range map[string]client.Node{"75%": {Contention: new(0.75)}, "0%": {Contention: new(0.0)}, "-": {}} {
		var table strings.Builder
		if nodeTable(&table, []client.Node{n}, false); !strings.HasSuffix(table.String(), "\t"+want+"\n") {
			t.Errorf("%q; want the contention %s", table.String(), want)
		}
		var status strings.Builder
		statusTable(&status, client.Status{}, client.UtilizationSample{Contention: n.Contention})
		if strings.Contains(status.String(), "wait for a CPU "+want) != (n.Contention != nil) {
			t.Errorf("%q; want the contention %s", status.String(), want)
		}
	}
	if got := contention(client.Node{State: "down", Contention: new(0.75)}, percent); got != "-" {
		t.Errorf("a node that is down has the contention %s", got)
	}
}

func TestNodeWithoutReportHasNoFreeDisk(t *testing.T) {
	var n client.Node
	n.Machine.DiskBytes = 8 << 30
	if got := freeDisk(n); got != "-" {
		t.Errorf("free disk %q, want -", got)
	}
}

func TestDrainFraction(t *testing.T) {
	for _, tt := range []struct {
		drain client.Drain
		want  float64
	}{
		{client.Drain{Moved: 1, Left: 3}, 0.25},
		{client.Drain{Moved: 3, Waiting: []string{"1 builds are in progress"}}, 0.75},
		{client.Drain{Moved: 2, Ended: 1}, 1},
		{client.Drain{}, 1},
	} {
		if got := drainFraction(&tt.drain); got != tt.want {
			t.Errorf("%+v: %v, want %v", tt.drain, got, tt.want)
		}
	}
}

func TestAllocatedOnAFullDisk(t *testing.T) {
	if got := allocated(client.Node{Allocated: client.Resources{DiskBytes: 1 << 30}}); got != "100%" {
		t.Errorf("allocated: %s, want 100%%", got)
	}
}

func TestDownNodeShowsNoUsage(t *testing.T) {
	n := client.Node{State: "down", UsedDisk: 0.75, UsedMemory: 0.5}
	n.Machine.DiskBytes, n.Machine.MemoryBytes = 8<<30, 4<<30
	if disk, memory := freeDisk(n), physical(n, memoryShare); disk != "-" || memory != "-/4GiB" {
		t.Errorf("free disk %q and memory %q, want no figures from the last report", disk, memory)
	}
}
