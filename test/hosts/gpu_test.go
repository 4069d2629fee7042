package hosts_test

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

const (
	h200 = "NVIDIA H200"
	// useGPU starts a process that keeps the sandbox's GPUs open.
	useGPU = "rm -f open; nvidia-smi open >/dev/null 2>&1 & echo $! >user; until [ -e open ]; do sleep 0.05; done"
	// stopUsingGPU ends that process.
	stopUsingGPU = "kill $(cat user); while [ -e /proc/$(cat user) ]; do sleep 0.05; done"
	// startIdler starts a process that uses no GPU, and idlerRuns prints whether it has survived.
	startIdler = "echo kept >note; sleep 9999 >/dev/null 2>&1 & echo $! >idler"
	idlerRuns  = "cat note; case $(cat /proc/$(cat idler)/comm 2>/dev/null) in sleep) echo runs;; *) echo gone;; esac"
)

// gpuUser calls the CLI of a cluster with stand-in GPUs.
type gpuUser struct {
	t   *testing.T
	api *client.Client
	// run returns the output with the errors.
	run func(args ...string) (string, bool)
}

func newGPUHost(t *testing.T, driver *harness.GPUDriver, flags ...string) (*harness.Daemon, gpuUser) {
	t.Helper()
	d := harness.Start(t, slices.Concat(driver.Flags("all"), flags)...)
	u := userOf(t, d)
	u.api = d.Client()
	return d, u
}

func userOf(t *testing.T, d *harness.Daemon) gpuUser {
	t.Helper()
	return gpuUser{t: t, run: func(args ...string) (string, bool) {
		out, err := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"--data-dir", d.DataDir()}, args...)...).CombinedOutput()
		return strings.TrimSpace(string(out)), err == nil
	}}
}

func (u gpuUser) cli(args ...string) string {
	u.t.Helper()
	out, ok := u.run(args...)
	if !ok {
		u.t.Fatalf("cloister %s: %s", strings.Join(args, " "), out)
	}
	return out
}

func (u gpuUser) create(args ...string) string {
	u.t.Helper()
	return u.cli(append([]string{"sandbox", "create", "--timeout", "1h"}, args...)...)
}

func (u gpuUser) refused(want string, args ...string) {
	u.t.Helper()
	if out, ok := u.run(args...); ok || !strings.Contains(out, want) {
		u.t.Errorf("cloister %s: got %q, want an error with %q", strings.Join(args, " "), out, want)
	}
}

func (u gpuUser) shows(want string, args ...string) {
	u.t.Helper()
	if out := strings.Join(strings.Fields(u.cli(args...)), " "); !strings.Contains(out, want) {
		u.t.Errorf("cloister %s: got %q, want %q in it", strings.Join(args, " "), out, want)
	}
}

func (u gpuUser) prints(want, id, script string) {
	u.t.Helper()
	if got := strings.Join(strings.Fields(u.cli("sandbox", "exec", id, script)), " "); got != want {
		u.t.Errorf("%s: got %q, want %q", script, got, want)
	}
}

// has checks which GPUs a sandbox can open.
func (u gpuUser) has(id, gpus string) {
	u.t.Helper()
	u.prints(harness.ListedDriver+" "+gpus, id, "nvidia-smi")
}

func (u gpuUser) await(id string, ok func(client.Sandbox) bool) (s client.Sandbox) {
	u.t.Helper()
	harness.Eventually(u.t, func(ctx context.Context) (err error) {
		if s, err = u.api.GetSandbox(ctx, id); err == nil && !ok(s) {
			err = fmt.Errorf("sandbox is %+v", s)
		}
		return err
	})
	return s
}

// build builds a template from base.
func (u gpuUser) build(name, dockerfile string, flags ...string) {
	u.t.Helper()
	dir := u.t.TempDir()
	ldconfig, err := os.ReadFile("/sbin/ldconfig")
	if err != nil {
		u.t.Fatal(err)
	}
	for file, content := range map[string][]byte{"Dockerfile": []byte("FROM scratch\n" + dockerfile), "ldconfig": ldconfig} {
		if err := os.WriteFile(filepath.Join(dir, file), content, 0o755); err != nil {
			u.t.Fatal(err)
		}
	}
	u.cli(append([]string{"template", "build", dir, "--name", name, "--from-template", "base", "--bare"}, flags...)...)
}

func TestGPUAssignment(t *testing.T) {
	t.Parallel()
	for _, engine := range []string{"gvisor", "container"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			flags := append(harness.ContainerFlags("team"), "--default-engine", engine, "--base-sources", "dir:"+harness.TinyTree(t, "mknod"))
			d, u := newGPUHost(t, harness.NewGPUDriver(t, h200, h200), flags...)

			first, second, plain := u.create("--gpus", "1"), u.create("-m", "cloister.dev/size=gpu=1,gpu-model=H200"), u.create()
			u.has(first, "gpu0")
			u.has(second, "gpu1")
			u.prints("/dev/nvidia*", plain, "echo /dev/nvidia*; ! [ -e /usr/local/nvidia ]")
			u.shows("gpus 2 of 2 allocated", "status")
			u.shows("2/2 "+h200, "node", "ls")
			u.shows("gpus 2 of 2", "project", "quota", "default")

			t.Log("root cannot reach another GPU, or change the driver's files")
			for id, script := range map[string]string{
				first: "mknod /dev/other c 195 1 && : <>/dev/other || mknod /dev/host c 10 229 && : <>/dev/host && [ -e /dev/nvidia1 ]",
				plain: "mknod /dev/other c 195 255 && : <>/dev/other",
			} {
				if out, ok := u.run("sandbox", "exec", "--user", "root", id, script); ok {
					t.Errorf("%s succeeded: %s", script, out)
				}
			}
			u.cli("sandbox", "exec", "--user", "root", first, "mknod /dev/nvidia1 c 195 1; true")
			u.has(first, "gpu0")
			u.refused("ead-only", "sandbox", "exec", "--user", "root", first, "rm /usr/local/nvidia/bin/nvidia-smi")

			t.Log("the claims survive a crash of the daemon")
			u.cli("sandbox", "exec", first, useGPU)
			d.Signal(syscall.SIGKILL)
			d.Up()
			u.cli("project", "create", "team")
			u.refused("project team has no GPUs", "--project", "team", "sandbox", "create", "--gpus", "1", "-m", "cloister.dev/create-wait=1h")
			u.cli("project", "quota", "team", "--gpus", "1")
			u.refused("needs 1 GPU, 0 of 2 free", "--project", "team", "sandbox", "create", "--gpus", "1", "-m", "cloister.dev/create-wait=0")

			t.Log("a waiting create gets the GPU of a killed sandbox, and holds up no create without one")
			waited := make(chan string, 1)
			go func() {
				out, _ := u.run("--project", "team", "sandbox", "create", "--gpus", "1", "-m", "cloister.dev/create-wait=5m")
				waited <- out
			}()
			harness.Eventually(t, func(context.Context) error {
				if out := u.cli("status"); !strings.Contains(out, "waiting") {
					return fmt.Errorf("status: %s", out)
				}
				return nil
			})
			u.cli("--project", "team", "sandbox", "create", "-m", "cloister.dev/create-wait=5m")
			u.cli("sandbox", "kill", first)
			u.shows("gpu0", "--project", "team", "sandbox", "exec", <-waited, "nvidia-smi")

			t.Log("a restart removes and adds GPUs")
			u.cli("sandbox", "restart", second, "--gpus", "0")
			u.prints("/dev/nvidia*", second, "echo /dev/nvidia*")
			u.cli("project", "quota", "default", "--gpus", "1")
			u.cli("sandbox", "restart", plain, "--gpus", "1")
			u.refused("it uses 1 of 1 GPUs", "sandbox", "restart", second, "--gpus", "1")
			u.has(plain, "gpu1")
			u.shows("gpus 1", "sandbox", "show", plain)

			t.Log("a withdrawn grant stays withdrawn")
			u.cli("sandbox", "pause", plain, "--files")
			u.cli("project", "quota", "default", "--gpus", "0")
			d.Signal(syscall.SIGTERM)
			d.Up()
			u.refused("project default has no GPUs", "sandbox", "resume", plain)
			u.shows("GPU HOURS", "project", "usage")
		})
	}
}

func TestGPUSaves(t *testing.T) {
	t.Parallel()
	driver := harness.NewGPUDriver(t, h200, h200)
	d, u := newGPUHost(t, driver, "--standing-guests", "8")
	id := u.create("--gpus", "1")
	u.cli("sandbox", "exec", id, startIdler+"; "+useGPU)

	t.Log("while the GPU is open, memory is not saved, and the sandbox continues")
	for _, verb := range []string{"pause", "snapshot", "fork"} {
		u.refused("using a GPU", "sandbox", verb, id)
	}
	u.prints("kept runs", id, idlerRuns+"; kill -0 $(cat user)")

	t.Log("once it is closed, a pause frees it, and the resume takes another")
	u.cli("sandbox", "exec", id, stopUsingGPU)
	u.cli("sandbox", "snapshot", id, "--name", "idle")
	u.cli("sandbox", "pause", id)
	other := u.create("--gpus", "1")
	u.has(other, "gpu0")
	u.cli("sandbox", "resume", id)
	u.has(id, "gpu1")
	u.prints("kept runs /dev/nvidia1", id, idlerRuns+"; echo /dev/nvidia[0-9]")
	u.cli("sandbox", "kill", other)
	for _, start := range [][]string{{"sandbox", "fork", id}, {"sandbox", "create", "--template", "idle"}} {
		clone := u.cli(start...)
		u.has(clone, "gpu0")
		u.prints("kept runs", clone, idlerRuns)
		u.cli("sandbox", "kill", clone)
	}

	t.Log("a recovery point and a timeout save the files, and say so")
	busy := u.create("--gpus", "1", "--auto-pause", "--auto-resume", "--checkpoint-every", "10s")
	u.cli("sandbox", "exec", busy, startIdler+"; "+useGPU)
	opened := time.Now()
	u.await(busy, func(s client.Sandbox) bool { return s.RecoveryPointAt.After(opened) })
	u.cli("sandbox", "timeout", busy, "1s")
	s := u.await(busy, func(s client.Sandbox) bool { return s.State == "paused" })
	if s.PausedKind != "files" || !strings.Contains(s.Loss.Message, "using a GPU") {
		t.Errorf("paused with %s, loss %+v", s.PausedKind, s.Loss)
	}
	harness.Eventually(t, func(context.Context) error { // a request to any port resumes it
		req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, d.ProxyURL, nil)
		if err != nil {
			return err
		}
		req.Header = http.Header{"E2b-Sandbox-Id": {busy}, "E2b-Sandbox-Port": {"8000"}}
		if resp, err := (&http.Client{Timeout: time.Minute}).Do(req); err == nil {
			_ = resp.Body.Close()
		}
		if s, err := u.api.GetSandbox(t.Context(), busy); err != nil || s.State != "running" {
			return fmt.Errorf("it is %s: %w", s.State, err)
		}
		return nil
	})
	u.prints("kept gone", busy, idlerRuns)
	u.cli("sandbox", "kill", busy)

	t.Log("after an upgrade of the driver, a paused sandbox boots from its files")
	u.cli("sandbox", "pause", id)
	d.Signal(syscall.SIGTERM)
	driver.Install(harness.NewerDriver)
	d.Up()
	u.cli("sandbox", "resume", id)
	u.prints("kept gone "+harness.NewerDriver+" gpu0", id, idlerRuns+"; nvidia-smi")
	u.shows("another NVIDIA driver", "sandbox", "show", id)
	u.refused("saved with "+harness.ListedDriver, "sandbox", "create", "--template", "idle")
	if copies, err := filepath.Glob(filepath.Join(d.DataDir(), "node", "nvidia", "*")); err != nil || len(copies) != 1 {
		t.Errorf("copies of the driver: %v, %v", copies, err)
	}
}

func TestGPUListChanges(t *testing.T) {
	t.Parallel()
	driver, settings := harness.NewGPUDriver(t, h200, h200), filepath.Join(t.TempDir(), "cloister.yaml")
	list := func(gpus string) {
		if err := os.WriteFile(settings, []byte("gpus: ["+gpus+"]\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	list("1")
	d := harness.New(t, append(driver.Flags("")[2:], "--config", settings)...)
	u := userOf(t, d)
	u.cli(append([]string{"up", "--detach"}, d.Flags...)...)
	first := u.create("--gpu", "1")
	u.has(first, "gpu1")

	list("7")
	u.refused("the host has 2 GPUs", "reload")
	u.shows("gpus 1 of 1 allocated", "status")

	t.Log("a sandbox keeps a GPU that is no longer listed, and blocks no other")
	list("0")
	u.cli("reload")
	u.cli("project", "quota", "default", "--gpus", "2")
	u.has(u.create("--gpus", "1"), "gpu0")
	u.has(first, "gpu1")
	u.shows("gpus 2 of 0", "project", "quota", "default", "--gpus", "0")
}

func TestGPUTemplates(t *testing.T) {
	t.Parallel()
	_, u := newGPUHost(t, harness.NewGPUDriver(t, h200))

	t.Log("a template's start command runs with the sandbox's GPU, which neither its build nor a warm pool takes")
	const serve, ready = "nvidia-smi >/tmp/next; mv /tmp/next /tmp/seen", "[ -e /tmp/seen ]"
	u.build("model", "COPY ldconfig /sbin/\nRUN mkdir /etc/ld.so.conf.d; echo 'include /etc/ld.so.conf.d/*.conf' >/etc/ld.so.conf",
		"--gpus", "1", "--gpu-model", "h200", "--start-cmd", serve, "--ready-cmd", ready)
	id := u.create("--template", "model")
	u.prints(harness.ListedDriver+" gpu0", id, "cat /tmp/seen")
	u.shows("GPUS", "template", "ls")
	u.shows("libcuda.so.1 (libc6", "sandbox", "exec", id, "/sbin/ldconfig -p")
	u.prints("/dev/nvidia*", u.create("--template", "model", "--gpus", "0"), "cat /tmp/seen; echo /dev/nvidia*")
	u.cli("sandbox", "kill", id)

	t.Log("a template with saved processes starts them again for a GPU")
	u.build("server", "", "--start-cmd", serve, "--ready-cmd", ready)
	id = u.create("--template", "server", "--gpus", "1")
	u.prints(harness.ListedDriver+" gpu0", id, "cat /tmp/seen")
	u.cli("sandbox", "kill", id)

	u.build("alpine", "RUN : >/lib/ld-musl-x86_64.so.1; rm /lib/*/libc.so.6")
	u.refused("musl", "sandbox", "create", "--template", "alpine", "--gpus", "1")
	u.shows("gpus 0 of 1 allocated", "status")
}

func TestGPURefusals(t *testing.T) {
	t.Parallel()
	driver := harness.NewGPUDriver(t, h200)
	d, u := newGPUHost(t, driver)
	create := []string{"sandbox", "create", "-m", "cloister.dev/create-wait=1h", "--gpus"}
	doctor := append([]string{"doctor"}, driver.Flags("all")...)
	u.refused(`has the GPU model "NVIDIA H200", not "h100"`, append(create, "1", "--gpu-model", "h100")...)
	u.refused("offers 1 GPU, and the sandbox needs 2", append(create, "2")...)
	u.refused("specify the number of GPUs too", "sandbox", "create", "-m", "cloister.dev/size=gpu=0,gpu-model=h200")
	u.refused("the engine qemu has no GPUs", append(create, "1", "--engine", "qemu")...)
	if out, _ := u.run(doctor...); !strings.Contains(out, "1 of the host's 1 offered: "+h200) {
		t.Errorf("doctor:\n%s", out)
	}
	u.refused("the host has 1 GPU;", append([]string{"up", "--detach"}, driver.Flags("3")...)...)

	for _, fault := range []struct {
		cause string
		apply func()
	}{
		{"gVisor does not support the NVIDIA driver " + harness.UnlistedDriver, func() { driver.Install(harness.UnlistedDriver) }},
		{"nvidia-uvm is missing", func() { driver.Remove("dev/nvidia-uvm") }},
		{"no NVIDIA driver is loaded", func() { driver.Remove("proc/driver/nvidia/version") }},
	} {
		d.Signal(syscall.SIGTERM)
		fault.apply()
		d.Up()
		u.refused(fault.cause, append(create, "1")...)
		u.refused(fault.cause, doctor...)
		u.shows(fault.cause, "node", "ls")
		u.create()
	}
}

// newGPUCluster starts a cluster whose nodes have no GPU yet.
func newGPUCluster(t *testing.T, nodes int) (recoveryLab, gpuUser) {
	t.Helper()
	l := recoveryLab{harness.NewCluster(t, harness.Shape{Nodes: nodes}), t}
	return l, gpuUser{t, l.Client(), func(args ...string) (string, bool) {
		out, code := l.Server.Run(t.Context(), "sh", withErrors(t, append([]string{"--data-dir", l.Server.DataDir()}, args...))...)
		return strings.TrimSpace(out), code == 0
	}}
}

func (l recoveryLab) joinNode(m *harness.Machine, flags ...string) {
	l.t.Helper()
	l.Join(m, "node", flags...)
	l.Wait("the node", func(ctx context.Context) bool {
		n, err := l.Node(ctx, m)
		return err == nil && n.State == "ready"
	})
}

// A node of 0.6 would drop the GPUs from a sandbox's size.
func TestGPUsBesideRelease06(t *testing.T) {
	t.Parallel()
	l, u := newGPUCluster(t, 1)
	old := l.Lab.Machine("old")
	old.Use(harness.Release(t, harness.Release06))
	l.joinNode(old)
	l.joinNode(l.Lab.Machine("gpus"), harness.NewGPUDriver(t, h200).Flags("all")...)
	u.cli("project", "quota", "default", "--gpus", "1")
	u.cli("node", "cordon", "node1")
	u.refused("knows no GPUs", "sandbox", "restart", u.create(), "--gpus", "1")
	id := u.create("--gpus", "1")
	u.cli("sandbox", "pause", id)
	u.shows("node old runs an earlier version, which knows no GPUs", "node", "drain", "gpus", "--dry-run")
	u.cli("sandbox", "resume", id)
	u.has(id, "gpu0")
}

func TestGPUCluster(t *testing.T) {
	t.Parallel()
	l, u := newGPUCluster(t, 1)
	u.refused("offers no GPU: its setting gpus lists none", "sandbox", "create", "--gpus", "1")
	for _, name := range []string{"left", "right"} {
		l.joinNode(l.Lab.Machine(name), harness.NewGPUDriver(t, "NVIDIA A10", h200, h200).Flags("1,GPU-00000002")...)
	}
	u.refused("project default has no GPUs", "sandbox", "create", "--gpus", "1")
	u.cli("project", "quota", "default", "--gpus", "4")
	running := func(s client.Sandbox) bool { return s.State == "running" }
	for range 4 {
		if s := u.await(u.create(), running); l.Machine(s.NodeID) != l.Nodes[0] {
			t.Errorf("a sandbox without a GPU is on node %s", l.Machine(s.NodeID).Name)
		}
	}

	t.Log("a drain moves an idle sandbox with its processes, and a busy one with its files")
	onLeft := []string{"--gpus", "1", "--gpu-model", "h200"}
	u.cli("node", "cordon", "right")
	idle, busy := u.create(onLeft...), u.create(onLeft...)
	u.cli("node", "uncordon", "right")
	u.has(idle, "gpu1")
	u.cli("sandbox", "exec", idle, startIdler)
	u.cli("sandbox", "exec", busy, startIdler+"; "+useGPU)
	u.cli("node", "drain", "left", "--timeout", "3m")
	for id, want := range map[string]string{idle: "kept runs", busy: "kept gone"} {
		s := u.await(id, func(s client.Sandbox) bool { return running(s) && l.Machine(s.NodeID).Name == "right" })
		if strings.Contains(s.Loss.Message, "using a GPU") != (id == busy) {
			t.Errorf("want %q, got the loss %+v", want, s.Loss)
		}
		u.prints(want, id, idlerRuns+"; nvidia-smi >/dev/null")
	}
	u.cli("node", "uncordon", "left")

	t.Log("a resume goes to a node with a free GPU")
	u.cli("sandbox", "pause", idle)
	u.cli("node", "cordon", "left")
	u.create("--gpus", "1")
	u.cli("node", "uncordon", "left")
	u.cli("sandbox", "resume", idle)
	u.has(idle, "gpu1")
	u.prints("kept runs", idle, idlerRuns)
	u.shows("gpus 3 of 4 allocated", "status")
}
