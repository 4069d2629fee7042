package hosts_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// vmWaitTimeout is the timeout for a VM with emulated CPUs on a busy host.
const vmWaitTimeout = 3 * time.Minute

// smallDisk writes a disk image whose whole guest is a boot sector. See internal/node/vmm/testdata/guest.asm.
func smallDisk(t *testing.T) string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(harness.Root(), "internal", "node", "vmm", "testdata", "guest.bin"))
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(t.TempDir(), "disk.raw")
	if err := os.WriteFile(path, append(raw, make([]byte, 1<<20-len(raw))...), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// talk types into a VM's console and reads until the console has printed want.
func talk(t *testing.T, c *client.Client, name, typed, want string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), vmWaitTimeout)
	defer cancel()
	line, err := c.OpenVMConsole(ctx, name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = line.Close() }()
	if _, err := io.WriteString(line, typed); err != nil {
		t.Fatal(err)
	}
	got, buf := "", make([]byte, 1<<10)
	for !strings.Contains(got, want) {
		n, err := line.Read(buf)
		got += string(buf[:n])
		if err != nil {
			t.Fatalf("console: %q, %v; want %q", got, err, want)
		}
	}
}

// TestVM manages a VM through the CLI. The VM must survive a crash and restart of the daemon.
func TestVM(t *testing.T) {
	left := ""
	t.Cleanup(func() { // runs after the daemon's cleanup, which purges it
		if left != "" && processWith(t, left) {
			t.Errorf("the QEMU of VM %s runs after a purge", left)
		}
	})
	d := harness.Start(t)
	run := func(want string, args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%s: exit code %d, %s; want %q", strings.Join(args, " "), code, out, want)
		}
		return strings.TrimSpace(out)
	}
	id := func(args ...string) string {
		t.Helper()
		var v client.VM
		if err := json.Unmarshal([]byte(run("id", append(args, "-o", "json")...)), &v); err != nil {
			t.Fatal(err)
		}
		return v.ID
	}
	refused := func(want int, args ...string) {
		t.Helper()
		if out, code := d.CLI(t.Context(), args...); code != want {
			t.Errorf("%s: exit code %d, %s; want %d", strings.Join(args, " "), code, out, want)
		}
	}
	disk := smallDisk(t)
	run("small", "image", "add", "small", disk)
	run("raw", "image", "ls")
	emulator.Output(t, filepath.Dir(disk), "qemu-img", "convert", "-f", "raw", "-O", "vmdk", disk, "disk.vmdk")
	emulator.Output(t, filepath.Dir(disk), "gzip", "disk.vmdk")
	elsewhere := httptest.NewServer(http.FileServer(http.Dir(filepath.Dir(disk))))
	defer elsewhere.Close()
	run("packed", "image", "add", "packed", elsewhere.URL+"/disk.vmdk.gz")
	run("qcow2", "image", "ls")
	refused(1, "image", "add", "missing", elsewhere.URL+"/none")
	refused(3, "vm", "create", "one", "--image", "none")
	refused(2, "vm", "create", "one", "--image", "small", "--disk", "512KiB")
	run("one", "vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")
	refused(6, "vm", "create", "one", "--image", "small")
	run("running", "vm", "ls")
	talk(t, d.Client(), "one", "", "start 1")

	d.Signal(syscall.SIGKILL)
	d.Up()
	eventually(t, vmWaitTimeout, func() error { return vmIs(t, d.Client(), "one", "running") }) // unknown until the server has polled the node
	run("running", "vm", "show", "one")
	talk(t, d.Client(), "one", "still there", "still there") // the guest echoes its input
	run("one", "vm", "stop", "one")
	run("it was turned off", "vm", "show", "one")
	run("early", "vm", "snapshot", "one", "early")
	run("one", "vm", "resize", "one", "--disk", "128MiB", "--cpus", "1")
	refused(2, "vm", "resize", "one", "--memory", "3TiB")
	run("128MiB", "vm", "show", "one")
	run("early", "vm", "rollback", "one", "early")
	run("early", "vm", "forget", "one", "early")
	run("one", "vm", "start", "one")
	talk(t, d.Client(), "one", "", "start 2")
	run("two", "vm", "rename", "one", "two")
	run("two", "vm", "pause", "two")
	run("its vCPUs are paused", "vm", "show", "two")
	refused(6, "vm", "connect", "two", "22")
	run("two", "vm", "resume", "two")
	run("two", "vm", "restart", "two")
	run("running", "vm", "show", "two")
	two := id("vm", "show", "two")
	run("two", "vm", "rm", "two")
	refused(3, "vm", "show", "two")
	if processWith(t, two) {
		t.Errorf("the QEMU of VM %s runs after its removal", two)
	}
	left = id("vm", "create", "left", "--image", "packed", "--memory", "64MiB", "--disk", "64MiB")
	talk(t, d.Client(), "left", "", "start 1")
	if !processWith(t, left) {
		t.Errorf("found no process for VM %s", left)
	}
	run("small", "image", "rm", "small")
}

// processWith reports whether any process on the host has the text in its arguments.
func processWith(t *testing.T, text string) bool {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range all {
		if raw, err := os.ReadFile(path); err == nil && strings.Contains(string(raw), text) {
			return true
		}
	}
	return false
}

// TestClusterVM creates a VM on a chosen node, and partitions and reconnects that node. It then live-migrates the VM to another node, and
// moves it back while stopped.
func TestClusterVM(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 2, Flags: fastFailureFlags()})
	run := func(want string, args ...string) {
		t.Helper()
		if out, code := c.Server.CLI(t.Context(), args...); code != 0 || !strings.Contains(out, want) {
			t.Fatalf("%s: exit code %d, %s; want %q", strings.Join(args, " "), code, out, want)
		}
	}
	state := func(want string) func(ctx context.Context) bool {
		return func(ctx context.Context) bool {
			v, err := c.Client().GetVM(ctx, "one")
			return err == nil && v.State == want
		}
	}
	node := c.Nodes[1]
	run("small", "image", "add", "small", smallDisk(t))
	run("one", "vm", "create", "one", "--image", "small", "--node", node.Name, "--memory", "64MiB", "--disk", "64MiB")
	run(node.Name, "vm", "show", "one")
	talk(t, c.Client(), "one", "over the link", "over the link")
	run("PNG", "vm", "screenshot", "one", "-")
	c.Lab.Isolate(node)
	c.Wait("the VM's state to be unknown", state("unknown"))
	c.Wait("the node to be down", func(ctx context.Context) bool { n, err := c.Node(ctx, node); return err == nil && n.State == "down" })
	if err := c.Client().DeleteVM(t.Context(), "one"); err == nil { // the failed request must change nothing
		t.Error("a VM was deleted while its node was down")
	}
	c.Lab.Rejoin(node)
	c.Wait("the VM to be reported as still running", state("running"))
	talk(t, c.Client(), "one", "", "start 1")
	run("one", "vm", "move", "one", c.Nodes[0].Name) // live
	run(c.Nodes[0].Name, "vm", "show", "one")
	c.Wait("the VM to resume on its new node", state("running"))
	talk(t, c.Client(), "one", "after a move", "after a move")
	run("one", "vm", "stop", "one", "--force")
	run("one", "vm", "move", "one", node.Name) // offline
	run(node.Name, "vm", "show", "one")
	run("two", "vm", "duplicate", "one", "two", "--node", c.Nodes[0].Name)
	run("one", "vm", "start", "one")
	talk(t, c.Client(), "one", "", "start 2")
	talk(t, c.Client(), "two", "", "start 2")
	run("one", "vm", "rm", "one", "two")
}

// TestClusterVMDiskFull fills a node's disk while a VM writes. The VM must be paused with that reason, and must resume once space is free.
func TestClusterVMDiskFull(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Disk: "1G", Flags: fastFailureFlags("--reserved-disk", "16MiB", "--pool-min", "0", "--pool-max", "0")})
	run := func(args ...string) {
		t.Helper()
		if out, code := c.Server.CLI(t.Context(), args...); code != 0 {
			t.Fatalf("%s: exit code %d, %s", strings.Join(args, " "), code, out)
		}
	}
	run("image", "add", "small", smallDisk(t))
	run("vm", "create", "one", "--image", "small", "--memory", "64MiB", "--disk", "64MiB")
	talk(t, c.Client(), "one", "", "start 1")
	if err := c.Nodes[0].Fill(); err != nil {
		t.Fatal(err)
	}
	c.Wait("the VM to be frozen", func(ctx context.Context) bool {
		line, err := c.Client().OpenVMConsole(ctx, "one")
		if err == nil {
			_, err = line.Write([]byte("w")) // the guest writes to an unallocated sector
			err = errors.Join(err, line.Close())
		}
		v, getErr := c.Client().GetVM(ctx, "one")
		return errors.Join(err, getErr) == nil && v.State == "paused" && strings.Contains(v.Reason, "full")
	})
	if err := c.Nodes[0].Free(); err != nil {
		t.Fatal(err)
	}
	run("vm", "resume", "one")
	talk(t, c.Client(), "one", "goes on", "goes on")
}

// TestVMLinux boots a Linux cloud image and logs in with the SSH key from the create request.
func TestVMLinux(t *testing.T) {
	d := harness.Start(t)
	home := t.TempDir()
	key := filepath.Join(home, "key")
	emulator.Output(t, home, "ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", key)
	run := func(args ...string) string {
		t.Helper()
		out, code := d.CLI(t.Context(), args...)
		if code != 0 {
			t.Fatalf("%s: exit code %d, %s", strings.Join(args, " "), code, out)
		}
		return strings.TrimSpace(out)
	}
	run("image", "add", "linux", emulator.CloudDisk(t))
	run("vm", "create", "web", "--image", "linux", "--cpus", "1", "--memory", "256MiB", "--user", "ada", "--ssh-key", key+".pub")
	talk(t, d.Client(), "web", "", "web is ready for ada")
	for range 2 { // the second time through a restarted daemon, which finds the port already open
		if out := run("vm", "ssh", "-i", key, "web", "--ssh-option", "UserKnownHostsFile="+filepath.Join(home, "known"), "hostname"); out != "web" {
			t.Errorf("hostname over SSH: %q; want the VM's host name", out)
		}
		d.Signal(syscall.SIGKILL)
		d.Up()
	}
}
