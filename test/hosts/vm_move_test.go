//go:build emulated

package hosts_test

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestClusterVMMoveFaults kills daemons and partitions nodes during live migrations. Each time, exactly one node must end up with the VM,
// and the guest must not reboot.
func TestClusterVMMoveFaults(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: fastFailureFlags("--pool-min", "0", "--pool-max", "0")})
	run := func(args ...string) {
		t.Helper()
		if out, code := c.Server.CLI(t.Context(), args...); code != 0 {
			t.Fatalf("%q: exit code %d, %s", args, code, out)
		}
	}
	run("image", "add", "small", smallDisk(t))
	run("vm", "create", "one", "--image", "small", "--cpus", "1", "--memory", "512MiB", "--disk", "64MiB")
	talk(t, c.Client(), "one", "", "start 1")
	v, err := c.Client().GetVM(t.Context(), "one")
	if err != nil {
		t.Fatal(err)
	}
	has := func(m *harness.Machine) bool {
		_, err := os.Stat(filepath.Join(m.DataDir(), "node", "vms", v.ID, "qmp"))
		return err == nil
	}
	var from, to *harness.Machine
	settled := func(ctx context.Context) bool {
		now, err := c.Client().GetVM(ctx, "one")
		if err != nil || now.State != "running" {
			return false
		}
		if from, to = c.Nodes[0], c.Nodes[1]; c.Machine(now.NodeID) == to {
			from, to = to, from
		}
		return has(from) && !has(to)
	}
	var moved chan error
	crash := func(m *harness.Machine) { m.Signal(syscall.SIGKILL); <-moved; m.Again() }
	cut := func(m *harness.Machine) { c.Lab.Isolate(m); <-moved; c.Lab.Rejoin(m) }
	faults := []func(){func() { crash(from) }, func() { crash(to) }, func() { crash(c.Server) }, func() { cut(from) }, func() { cut(to) }}
	for round := range 2 * len(faults) {
		c.Wait("one node to run the VM", settled)
		eventually(t, vmWaitTimeout, func() error { // a node that has just reconnected may be rejected
			moved = make(chan error, 1)
			go func() {
				_, err := c.Client().MoveVM(t.Context(), "one", to.Name)
				t.Logf("round %d: %v", round, err)
				moved <- err
			}()
			polltest.UntilWithin(t, vmWaitTimeout, "the move to begin or fail", func() bool { return len(moved) > 0 || has(to) })
			if !has(to) {
				return fmt.Errorf("no move has begun: %w", <-moved)
			}
			return nil
		})
		<-time.After(time.Duration(round/len(faults)) * 300 * time.Millisecond)
		faults[round%len(faults)]()
		c.Wait("one node to run the VM", settled)
		talk(t, c.Client(), "one", "w"+strconv.Itoa(round), "w"+strconv.Itoa(round))
	}
	run("vm", "reset", "one")
	talk(t, c.Client(), "one", "", "start 2")
}
