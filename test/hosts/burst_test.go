package hosts_test

import (
	"fmt"
	"regexp"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// wantAdmitted makes n requests at once. Exactly want must succeed, and the refusals must name the setting.
func wantAdmitted(t *testing.T, n, want int, setting string, do func(i int) error) {
	t.Helper()
	var wg sync.WaitGroup
	var passed atomic.Int64
	for i := range n {
		wg.Go(func() {
			if err := do(i); err == nil {
				passed.Add(1)
			} else if !strings.Contains(err.Error(), setting) {
				t.Errorf("request %d: %v", i, err)
			}
		})
	}
	if wg.Wait(); int(passed.Load()) != want {
		t.Errorf("%d of %d requests passed, want %d", passed.Load(), n, want)
	}
}

// TestClusterBurst fills two nodes with creates, with forks and resumes that leave their node, and with creates that wait.
func TestClusterBurst(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: []string{"--max-sandboxes", "4"}})
	api := c.Client()
	room := regexp.MustCompile(`room +8 more .* max-sandboxes`)
	for _, command := range []string{"status", "doctor"} {
		if out, _ := c.Server.CLI(t.Context(), command); !room.MatchString(out) {
			t.Errorf("%s:\n%s", command, out)
		}
	}
	mustRun(t, c.Server, "project", "create-wait", "default", "off")
	wantAdmitted(t, 12, 8, "max-sandboxes", func(int) error {
		_, err := api.CreateSandbox(t.Context(), client.CreateSandboxRequest{})
		return err
	})
	mustRun(t, c.Server, "sandbox", "kill", "--all")

	paused := strings.TrimSpace(mustRun(t, c.Server, "sandbox", "create"))
	mustRun(t, c.Server, "sandbox", "exec", paused, "echo precious >a")
	source := strings.TrimSpace(mustRun(t, c.Server, "sandbox", "fork", paused))
	mustRun(t, c.Server, "sandbox", "pause", paused)
	forks := strings.Fields(mustRun(t, c.Server, "sandbox", "fork", source, "--count", "6"))
	mustRun(t, c.Server, "sandbox", "resume", paused)
	for _, id := range append(forks, paused) {
		mustRun(t, c.Server, "sandbox", "exec", id, `[ "$(cat a)" = precious ]`)
	}
	mustRun(t, c.Server, append([]string{"sandbox", "kill"}, forks[:3]...)...)

	mustRun(t, c.Server, "project", "create-wait", "default", "5m")
	mustRun(t, c.Server, "bench", "--tier", "crowd", "--parallel", "10", "--hold", "0s")
}

// TestBenchSaturates measures a small curve on both engines of a node.
func TestBenchSaturates(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, "--container-projects", "default", "--container-on-server")
	out, code := d.CLI(t.Context(), "bench", "--tier", "saturate", "--workers", "1,2", "--trials", "2", "--command", "sleep 1")
	if code != 0 {
		t.Fatal(out)
	}
	for _, engine := range []string{"gvisor", "container"} {
		for _, figure := range []string{`passed +1 +2\.0 `, "trials ", "CPU per trial ratio ", "bystander maximum "} {
			if !regexp.MustCompile(engine + ", 2 workers: " + figure).MatchString(out) {
				t.Errorf("no figure %q for %s:\n%s", figure, engine, out)
			}
		}
	}
	if out, _ := d.CLI(t.Context(), "status"); !regexp.MustCompile(`contention +busy sandboxes wait for a CPU \d+%`).MatchString(out) {
		t.Errorf("no contention in the status:\n%s", out)
	}
	if out, code := d.CLI(t.Context(), "bench", "--tier", "saturate", "--command", "exit 3"); code == 0 {
		t.Errorf("a failing workload was measured:\n%s", out)
	}
	for s, err := range d.Client().AllSandboxes(t.Context(), client.ListSandboxesOptions{}) {
		t.Errorf("leftover sandbox: %+v, %v", s, err)
	}
}

// TestVMBurst fills a node with VMs, while a warm sandbox has a part of its capacity.
func TestVMBurst(t *testing.T) {
	t.Parallel()
	const fit = 4 // each has as many CPUs as the host
	d := harness.Start(t, "--overcommit-cpu", strconv.Itoa(fit))
	if out, code := d.CLI(t.Context(), "image", "add", "small", smallDisk(t)); code != 0 {
		t.Fatal(out)
	}
	wantAdmitted(t, fit+2, fit, "overcommit-cpu", func(i int) error {
		_, err := d.Client().CreateVM(t.Context(), client.CreateVMRequest{Name: fmt.Sprint("vm-", i), Image: "small", CPUs: runtime.NumCPU(), MemoryBytes: 64 << 20, DiskBytes: 64 << 20})
		return err
	})
}
