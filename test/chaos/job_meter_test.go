package chaos

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/test/harness"
)

// ticksPerSecond is the unit of the CPU times in /proc.
const ticksPerSecond = 100

// reading has total CPU times in seconds. busy, idle and stolen are those of the test host, and busy includes daemons.
type reading struct {
	busy, daemons, idle, stolen float64
	// guests counts the sandboxes that have a process, including warm ones.
	guests int
}

// meter measures CPU time. It samples the daemons, because restarts and reloads replace their processes.
type meter struct {
	mu    sync.Mutex
	hosts []*harness.Machine
	// running has the latest CPU time of each daemon by PID, and exited the sum of the others.
	running map[int]float64
	exited  float64
	guests  int
}

func (m *meter) watch(host *harness.Machine) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.hosts = append(m.hosts, host)
}

func (m *meter) run(ctx context.Context) {
	for n := 0; pause(ctx, time.Second); n++ {
		if m.read(); n%10 == 0 {
			m.countGuests()
		}
	}
}

func (m *meter) countGuests() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.guests = 0
	for _, guests := range sentries(m.hosts) {
		m.guests += len(guests)
	}
}

func (m *meter) read() reading {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.running == nil {
		m.running = map[int]float64{}
	}
	for _, host := range m.hosts {
		if holder, runs := datadir.HolderOf(host.DataDir()); runs && m.running[holder.PID] == 0 {
			m.running[holder.PID] = 0 // a new process
		}
	}
	daemons := m.exited
	for pid, seconds := range m.running {
		const user, system = 14 - 3, 15 - 3 // the fields after the name start at field 3 of proc_pid_stat(5)
		if s := secondsIn(fmt.Sprintf("/proc/%d/stat", pid), ")"); len(s) > system {
			seconds = s[user] + s[system]
			m.running[pid] = seconds
		} else {
			m.exited += seconds
			delete(m.running, pid)
		}
		daemons += seconds
	}
	const user, nice, system, idle, iowait, irq, softirq, steal = 0, 1, 2, 3, 4, 5, 6, 7 // proc_stat(5)
	s := secondsIn("/proc/stat", "cpu ")
	return reading{s[user] + s[nice] + s[system] + s[irq] + s[softirq], daemons, s[idle] + s[iowait], s[steal], m.guests}
}

// secondsIn converts the fields that follow a mark in a file's first line from ticks. It returns none if the file does not exist.
func secondsIn(path, mark string) (seconds []float64) {
	text, _ := os.ReadFile(path)
	line, _, _ := strings.Cut(string(text), "\n")
	_, line, _ = strings.Cut(line, mark)
	for field := range strings.FieldsSeq(line) {
		ticks, _ := strconv.ParseFloat(field, 64) // the callers use only numbers
		seconds = append(seconds, ticks/ticksPerSecond)
	}
	return seconds
}
