package chaos

import (
	"bufio"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	"github.com/cloister-dev/cloister/test/harness"
)

// setting parses an environment variable, or returns the default if it is not set.
func setting[T any](t *testing.T, name string, usual T, parse func(string) (T, error)) T {
	t.Helper()
	value := os.Getenv(name) //nolint:forbidigo // a setting of the test
	if value == "" {
		return usual
	}
	v, err := parse(value)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return v
}

// TestChaos injects faults into a cluster with CHAOS_SERVERS servers, by default one.
func TestChaos(t *testing.T) { runChaos(t, setting(t, "CHAOS_SERVERS", 1, strconv.Atoi), "gvisor") }

func TestChaosWithThreeServers(t *testing.T) { runChaos(t, 3, "gvisor") }

func TestChaosOfContainers(t *testing.T) { runChaos(t, 1, "container") }

// runChaos injects faults for CHAOS_TIME. CHAOS_SEED repeats the plan of a run. CHAOS_LOG names a file for the timeline.
func runChaos(t *testing.T, servers int, engine string) {
	t.Helper()
	seed := seedtest.Seed(t, "CHAOS_SEED")
	setup := Setup{Total: setting(t, "CHAOS_TIME", time.Minute, time.ParseDuration), Nodes: 3, Servers: servers, Slots: 12, Clock: canSkew}
	if servers > 1 {
		setup.Nodes = 1
	}
	t.Logf("CHAOS_TIME=%s", setup.Total)
	const poolMax = 2
	flags := []string{
		"--node-heartbeat", "500ms", "--node-down-after", "3s", "--pool-min", "1", "--pool-max", strconv.Itoa(poolMax),
		"--reserved-disk", "64MiB", "--sandbox-disk", "256MiB",
	}
	if engine == "container" {
		flags = append(flags, harness.ContainerFlags()...)
	}
	c := harness.NewCluster(t, harness.Shape{Nodes: setup.Nodes, Proxies: 1, AllInOne: servers > 1, Disk: "2G", Flags: flags})
	if _, err := c.Client().UpdateProject(t.Context(), "default", client.UpdateProjectRequest{Engine: &engine, ConvertSaves: new(true), CreateWait: new("off")}); err != nil {
		t.Fatal(err)
	}
	for i := 1; i < servers; i++ {
		c.AddServer(ServerName(i))
	}
	c.Leader()
	r := NewRun(t, c, poolMax)
	r.Do(Make(seed, setup))
	if name := setting(t, "CHAOS_LOG", "", func(s string) (string, error) { return s, nil }); name != "" {
		writeLog(t, r, name)
	}
}

func writeLog(t *testing.T, r *Run, name string) {
	t.Helper()
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	w := bufio.NewWriter(f)
	err = r.WriteEvents(func(line string) error { _, err := w.WriteString(line); return err })
	if err == nil {
		err = w.Flush()
	}
	if err != nil {
		t.Error(err)
	}
}
