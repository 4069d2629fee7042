package harness

import (
	"encoding/json"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/pidfd"
)

// ContainerFlags returns the flags that enable the container engine for the default project and for others.
func ContainerFlags(projects ...string) []string {
	flags := []string{"--container-on-server", "--container-projects", "default"}
	for _, p := range projects {
		flags[2] += "," + p
	}
	return flags
}

// Containers returns the first process of each container on the host, by sandbox ID.
func (m *Machine) Containers() map[string]int { return containersOf(m.Dir) }

func containersOf(dir string) map[string]int {
	records, _ := filepath.Glob(filepath.Join(dir, "data", "node", "container", "*", "guest.json")) // the pattern is valid
	pids := map[string]int{}
	for _, path := range records {
		var r struct {
			PID   int    `json:"pid"`
			Start uint64 `json:"start_ticks"`
		}
		raw, err := os.ReadFile(path)
		if err != nil || json.Unmarshal(raw, &r) != nil {
			continue // it was just stopped
		}
		if p, err := pidfd.Open(r.PID, r.Start); err == nil {
			if !p.Ended() {
				pids[filepath.Base(filepath.Dir(path))] = r.PID
			}
			p.Close()
		}
	}
	return pids
}

// thawContainers lets the containers of a host act on a SIGKILL, which cgroup v1 holds back while they are frozen.
func thawContainers(dir string) {
	for id := range containersOf(dir) {
		states, _ := filepath.Glob(filepath.Join("/sys/fs/cgroup/freezer/cloister-*", id, "freezer.state")) // the pattern is valid
		for _, path := range states {
			_ = os.WriteFile(path, []byte("THAWED"), 0) // it may be gone
		}
	}
}
