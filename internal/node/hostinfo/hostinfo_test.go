package hostinfo

import (
	"math"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

func TestCPUTicks(t *testing.T) {
	for text, want := range map[string][2]int64{
		"cpu  100 20 30 400 50 6 7 8 9 10\ncpu0 1 2 3 4 5\n": {171, 621}, // the guest times 9 and 10 are included in 100 and 20
		"cpu  1 0 0 1 0": {1, 2},
		"cpu  1 x 0 1 0": {}, "cpu  1 -1 0 1 0": {}, "cpu 1": {}, "": {}, "intr 1 2 3 4 5 6": {},
	} {
		if cpu := hoststat.ParseCPU([]byte(text)); cpu.Busy != want[0] || cpu.Total != want[1] {
			t.Errorf("%q: %+v, want %v", text, cpu, want)
		}
	}
}

func TestMeter(t *testing.T) {
	var m Meter
	m.updateCPU([]byte("cpu 500 0 0 500 0\n"))
	if m.last.CPU != 0.5 {
		t.Errorf("since boot: %v", m.last.CPU)
	}
	m.updateCPU([]byte("cpu 600 0 0 500 0\n"))
	if want := 0.5 + usageWeight*0.5; math.Abs(m.last.CPU-want) > 1e-9 {
		t.Errorf("after a busy interval: %v, want %v", m.last.CPU, want)
	}
	before := m.last.CPU
	for _, odd := range []string{"cpu 600 0 0 500 0\n", "", "cpu 1 0 0 1 0\n"} { // no time has passed, empty input, counters that went backwards
		m.updateCPU([]byte(odd))
	}
	if m.last.CPU != before {
		t.Errorf("after unusable readings: %v, want %v", m.last.CPU, before)
	}
	for range 50 {
		m.updateCPU([]byte("cpu 600 0 0 500 0\n"))
		m.busy, m.total = 0, 100
	}
	if m.last.CPU > 1 {
		t.Errorf("CPU usage exceeds 1: %v", m.last.CPU)
	}
	m = Meter{Disk: func() float64 { return DiskShare(t.TempDir(), 0, 0) }}
	if u := m.Now(); u.Memory <= 0 || u.Memory >= 1 || u.Disk <= 0 || u.Disk > 1 {
		t.Errorf("on this host: %+v", u)
	}
	if again := m.Now(); again != m.last {
		t.Errorf("sampled again immediately: %+v, want %+v", again, m.last)
	}
}

func TestMemoryShare(t *testing.T) {
	for memory, want := range map[hoststat.Memory]float64{{Total: 1000, Available: 250}: 0.75, {Total: 1000, Available: 2000}: 0, {Available: 2000}: 0, {}: 0} {
		if got := memoryShare(memory); got != want {
			t.Errorf("%+v: %v, want %v", memory, got, want)
		}
	}
}

func TestCPUFlags(t *testing.T) {
	for text, want := range map[string][]string{
		"processor\t: 0\nflags\t\t: fpu vme sse2\nbugs\t: x\nflags : other\n": {"fpu", "vme", "sse2"},
		"Features\t: fp asimd\n": {"fp", "asimd"},
		"vendor_id : flags\n":    nil,
		"":                       nil,
	} {
		if diff := cmp.Diff(want, cpuFlags([]byte(text))); diff != "" {
			t.Errorf("%q (-want +got):\n%s", text, diff)
		}
	}
}

// TestDiskShareMatchesDf allows for df's rounding and for concurrent writes by other tests.
func TestDiskShareMatchesDf(t *testing.T) {
	dir := t.TempDir()
	out, err := exec.CommandContext(t.Context(), "df", "--output=pcent", dir).Output()
	if err != nil {
		t.Fatal(err)
	}
	got := DiskShare(dir, 0, 0) * 100
	_, figure, _ := strings.Cut(string(out), "\n")
	if want, err := strconv.ParseFloat(strings.Trim(figure, " %\n"), 64); err != nil || math.Abs(got-want) > 5 {
		t.Errorf("%.1f %% in use, and df reports %q", got, out)
	}
}
