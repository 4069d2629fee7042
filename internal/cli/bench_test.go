package cli

import (
	"encoding/json"
	"regexp"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/cli/bench"
)

func TestBench(t *testing.T) {
	w := newWorld(t)
	// All fake sandboxes share one agent, so only the tiers that need no agent can finish.
	out := w.must("bench", "--tier", "parallel,idle", "--parallel", "3", "-o", "json")
	var report bench.Report
	if err := json.Unmarshal([]byte(out), &report); err != nil {
		t.Fatal(err)
	}
	if p := report.Tiers["parallel"]; len(p.Series[0].Samples) != 3 || len(p.Errors) > 0 {
		t.Errorf("%+v", p)
	}
	if e := report.Tiers["idle"].Errors; len(e) != 1 || !strings.Contains(e[0], "requires root on the daemon's host") {
		t.Errorf("%q", e)
	}
	if left := w.must("sandbox", "ls"); strings.Count(left, "\n") != 2 {
		t.Errorf("leftover sandboxes:\n%s", left)
	}
}

// The report is printed even if requests failed, and the exit code reports the failures.
func TestBenchFailsIfRequestsFail(t *testing.T) {
	w := newWorld(t)
	got := w.do("bench", "--tier", "parallel", "--parallel", "3", "--template", "missing")
	if got.code != exitNotFound || !strings.Contains(got.err, "3 requests failed; the first: ") || !strings.Contains(got.out, "parallel") {
		t.Errorf("exit code %d\n%s%s", got.code, got.out, got.err)
	}
}

func TestBenchRejectsBadCurves(t *testing.T) {
	w := newWorld(t)
	for _, args := range [][]string{{"--workers", "2,0"}, {"--workload", "none"}, {"--workload", "shell", "--command", "true"}, {"--engine", "none"}} {
		if got := w.do(append([]string{"bench", "--tier", "saturate"}, args...)...); got.code != exitUsage {
			t.Errorf("%v: exit code %d\n%s", args, got.code, got.err)
		}
	}
}

func TestTablesLineUp(t *testing.T) {
	w := newWorld(t)
	table := w.must("node", "ls") + w.must("template", "ls")
	lines := strings.Split(strings.TrimSpace(table), "\n")
	for i := 0; i+1 < len(lines); i += 2 {
		head, body := lines[i], lines[i+1]
		for _, name := range regexp.MustCompile(` {2,}`).Split(head, -1)[1:] {
			at := strings.Index(head, " "+name) + 1
			if at >= len(body) || body[at] == ' ' || body[at-1] != ' ' {
				t.Errorf("column %s does not line up:\n%s\n%s", name, head, body)
			}
		}
	}
}
