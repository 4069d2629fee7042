package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

// gVisor's stubs are processes that share one address space, as threads do.
func TestSharedAddressSpaceCountsOnce(t *testing.T) {
	threads, err := os.ReadDir("/proc/self/task")
	if err != nil || len(threads) < 3 {
		t.Fatalf("%d threads, %v; a Go program has three or more", len(threads), err)
	}
	var all processGroup
	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name()) // the kernel writes numbers
		all = append(all, id)
	}
	if one, sum := all[:1].pss(), all.pss(); one == 0 || sum >= 2*one {
		t.Errorf("%d threads that share an address space of %d bytes have a total PSS of %d", len(all), one, sum)
	}
}

func TestSandboxProcessesOfOtherEngines(t *testing.T) {
	dataDir := t.TempDir()
	dir := filepath.Join(dataDir, "node", "container", "one")
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "guest.json"), fmt.Appendf(nil, `{"pid":%d}`, os.Getpid()), 0o600)); err != nil {
		t.Fatal(err)
	}
	if procs, err := sandboxProcesses(dataDir); err != nil || procs["one"].pss() == 0 {
		t.Errorf("got %v, %v; want the memory of the recorded process", procs, err)
	}
}
