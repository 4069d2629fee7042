package peers

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	rounds = 30
	// oddMemory is a size that no warm sandbox has. Each round uses a different one.
	oddMemory = 420 << 20
)

// firstCommand is what each sandbox runs. The tree has a shell and little else.
func firstCommand() []string { return []string{"/bin/sh", "-c", "true"} }

// peer is one way to run a command in a new sandbox.
type peer struct {
	name string
	run  func(round int) error
	took []time.Duration
}

func BenchmarkPeers(b *testing.B) {
	tree := harness.TinyTree(b)
	d := daemonOn(b, tree)
	all := append(others(b, tree), ours(b, d)...)
	for b.Loop() {
		for round := range rounds + 1 {
			for i := range all {
				awaitIdlePool(b, d)
				began := time.Now()
				if err := all[i].run(round); err != nil {
					b.Fatalf("%s: %v", all[i].name, err)
				}
				if round > 0 { // the first round has a cold page cache
					all[i].took = append(all[i].took, time.Since(began))
				}
			}
		}
	}
	medians := map[string]float64{}
	for _, p := range all {
		slices.Sort(p.took)
		medians[p.name] = float64(p.took[len(p.took)/2]) / float64(time.Millisecond)
		b.ReportMetric(medians[p.name], p.name+"-p50-ms")
	}
	for _, own := range []string{"pool", "cold", "container-pool", "container-cold"} {
		for _, other := range []string{"runsc", "runc", "podman"} {
			if medians[own] > 0 && medians[other] > 0 {
				b.ReportMetric(medians[own]/medians[other], own+"/"+other)
			}
		}
	}
	b.ReportMetric(0, "ns/op") // meaningless here
}

// daemonOn starts a daemon whose default template is the given directory.
func daemonOn(b *testing.B, tree string) *harness.Daemon {
	b.Helper()
	flags := []string{"--log-level", "info", "--base-sources", "dir:" + tree}
	if hasRunc() {
		flags = append(flags, harness.ContainerFlags()...)
	}
	return harness.Start(b, flags...)
}

func hasRunc() bool {
	_, err := exec.LookPath("runc")
	return err == nil
}

// awaitIdlePool waits until the pool is full and its newest sandbox is idle.
func awaitIdlePool(b *testing.B, d *harness.Daemon) {
	b.Helper()
	api := client.New(d.APIURL, d.Key)
	defer api.Close()
	for last, same := -1, 0; same < 4; {
		nodes, err := api.ListNodes(b.Context())
		if err != nil {
			b.Fatal(err)
		}
		if same++; nodes[0].Warm != last || last == 0 {
			last, same = nodes[0].Warm, 0
		}
		<-time.After(100 * time.Millisecond)
	}
}

// ours returns Cloister's two peers: a warm create from the pool, and a cold create.
func ours(b *testing.B, d *harness.Daemon) []*peer {
	b.Helper()
	conn := clientconn.New(d.APIURL, d.Key, d.ProxyURL)
	b.Cleanup(conn.Close)
	first := func(engine string, r client.Resources) error {
		s, err := conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{TimeoutSeconds: 60, Resources: r, Metadata: map[string]string{types.KeyEngine: engine}})
		if err != nil {
			return err
		}
		defer func() {
			go func() { _ = conn.API.KillSandbox(context.WithoutCancel(b.Context()), s.ID) }() // settle waits for it to finish
		}()
		g, err := conn.Guest(b.Context(), s.ID, "")
		if err != nil {
			return err
		}
		return g.Command(b.Context(), firstCommand()[0], firstCommand()[1:]...)
	}
	on := func(engine, prefix string) []*peer {
		return []*peer{
			{name: prefix + "pool", run: func(int) error { return first(engine, client.Resources{}) }},
			{name: prefix + "cold", run: func(round int) error {
				return first(engine, client.Resources{MemoryBytes: oddMemory + int64(round)<<16})
			}},
		}
	}
	if !hasRunc() {
		return on("gvisor", "")
	}
	return append(on("gvisor", ""), on("container", "container-")...)
}

// others returns the other runtimes that are installed on this host.
func others(b *testing.B, tree string) []*peer {
	b.Helper()
	var all []*peer
	bundle := b.TempDir()
	if runc, err := exec.LookPath("runc"); err == nil {
		writeBundle(b, bundle, tree, firstCommand())
		all = append(all, container("runc", bundle, runc, "--root", b.TempDir()), container("runsc", bundle, buildRunsc(b), "--root", runscRoot(b)))
	} else {
		b.Log("runc is not installed; runsc also needs it to generate its bundle")
	}
	if podman, err := exec.LookPath("podman"); err == nil {
		all = append(all, &peer{name: "podman", run: func(int) error {
			return runWithOutput(exec.Command(podman, "run", "--rm", "--network=none", "--ulimit=nofile=1024", "--ulimit=nproc=1024", "--rootfs", tree, "/bin/sh", "-c", "true"))
		}})
	}
	return all
}

// runscRoot returns a state directory for runsc. runsc leaves a network namespace mounted there, and concurrent first runs
// each add a mount.
func runscRoot(b *testing.B) string {
	b.Helper()
	dir := b.TempDir()
	b.Cleanup(func() {
		for err := error(nil); err == nil; {
			err = unix.Unmount(filepath.Join(dir, "null-netns"), unix.MNT_DETACH)
		}
	})
	return dir
}

func container(name, bundle string, command ...string) *peer {
	return &peer{name: name, run: func(round int) error {
		args := append(slices.Clone(command[1:]), "run", "--bundle", bundle, fmt.Sprintf("peer-%d", round))
		return runWithOutput(exec.Command(command[0], args...))
	}}
}

// runWithOutput runs a command and includes its output in the error.
func runWithOutput(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// writeBundle generates runc's default OCI configuration, and sets the command and the root in it.
func writeBundle(b *testing.B, bundle, tree string, command []string) {
	b.Helper()
	if err := runWithOutput(exec.Command("runc", "spec", "--bundle", bundle)); err != nil {
		b.Fatal(err)
	}
	path := filepath.Join(bundle, "config.json")
	raw, err := os.ReadFile(path)
	var spec map[string]any
	if err == nil {
		err = json.Unmarshal(raw, &spec)
	}
	if err != nil {
		b.Fatal(err)
	}
	spec["root"] = map[string]any{"path": tree}
	spec["process"].(map[string]any)["args"], spec["process"].(map[string]any)["terminal"] = command, false //nolint:errcheck // runc generated this structure
	if raw, err = json.Marshal(spec); err == nil {
		err = os.WriteFile(path, raw, 0o600)
	}
	if err != nil {
		b.Fatal(err)
	}
}

// buildRunsc builds runsc from types.FirstGVisor. The runsc of later versions needs programs in C, which the go command does not build.
func buildRunsc(b *testing.B) string {
	b.Helper()
	const module = "gvisor.dev/gvisor"
	cache, err := os.UserCacheDir()
	if err != nil {
		b.Fatal(err)
	}
	dir := filepath.Join(cache, "cloister", "runsc", types.FirstGVisor)
	program := filepath.Join(dir, "runsc")
	if _, err := os.Stat(program); err == nil {
		return program
	}
	cmd := exec.CommandContext(b.Context(), "go", "install", "-trimpath", "-ldflags=-s -w", module+"/runsc@"+types.FirstGVisor)
	cmd.Env = append(os.Environ(), "GOBIN="+dir, "CGO_ENABLED=0")
	if err := runWithOutput(cmd); err != nil {
		b.Fatal(err)
	}
	return program
}
