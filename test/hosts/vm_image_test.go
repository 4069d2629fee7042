package hosts_test

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
)

// expectCLI returns a function that runs a command line, and checks its exit code and a part of its output or error output.
func expectCLI(t *testing.T, dataDir string) func(code int, want, line string, more ...string) string {
	t.Helper()
	return func(code int, want, line string, more ...string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), slices.Concat([]string{"--data-dir", dataDir}, strings.Fields(line), more)...)
		raw, _ := cmd.CombinedOutput() // the exit code is checked below
		out, got := string(raw), cmd.ProcessState.ExitCode()
		if got != code || !strings.Contains(out, want) {
			t.Fatalf("%s %q: exit code %d, %s; want %d and %q", line, more, got, out, code, want)
		}
		return out
	}
}

const tinyVM = " --cpus 1 --memory 64MiB --disk 64MiB"

// TestVMDiskTravels follows a disk, whose guest counts its boots, through a live snapshot, an image, and exports to another cluster.
func TestVMDiskTravels(t *testing.T) {
	d, dir := harness.Start(t, "--pool-min", "0", "--pool-max", "0"), t.TempDir()
	run := expectCLI(t, d.DataDir())
	run(0, "", "image add small", smallDisk(t))
	run(0, "", "vm create gold --image small"+tinyVM)
	talk(t, d.Client(), "gold", "", "start 1")
	run(0, "booting", "vm ls")
	run(0, "", "vm snapshot gold first")
	run(0, "", "vm restart --force gold")
	talk(t, d.Client(), "gold", "", "start 2")
	for i := range 8 {
		if _, err := d.Client().SnapshotVM(t.Context(), "gold", "s"+strconv.Itoa(i)); err != nil {
			t.Fatal(err)
		}
	}
	run(6, "until its next start", "vm snapshot gold ninth")
	run(0, "", "vm forget gold s0")
	run(6, "vm stop gold", "image add course --from-vm gold")
	run(0, "", "vm stop --force gold")
	run(6, "is stopped", "vm wait gold")
	run(0, "", "vm protect gold on")
	run(6, "protected", "vm rm gold")
	run(6, "protected", "vm rollback gold first")
	run(0, "", "vm protect gold off")
	run(0, "", "vm rollback gold first")
	run(0, "course", "image add course --from-vm gold")
	run(0, "", "vm export gold", filepath.Join(dir, "vm"))
	run(6, "already exists", "vm export gold", filepath.Join(dir, "vm"))
	run(2, "qemu-img convert -O vmdk", "vm export gold", filepath.Join(dir, "gold.vmdk"))
	run(0, "", "vm rm gold")
	run(0, "", "image export course", filepath.Join(dir, "course"))
	run(0, "", "image export small", filepath.Join(dir, "small"))
	checkSavedIdentity(t, d.DataDir())

	other := harness.Start(t, "--pool-min", "0", "--pool-max", "0")
	run = expectCLI(t, other.DataDir())
	for name, want := range map[string]string{"vm": "start 2", "course": "start 2", "small": "start 1"} {
		run(0, `"qcow2"`, "image add -o json", name, filepath.Join(dir, name))
		run(0, "", "vm create"+tinyVM, name, "--image", name)
		talk(t, other.Client(), name, "", want)
		run(0, "", "vm rm", name)
	}
}

// checkSavedIdentity checks that a saved image lacks the machine ID, and that the VM and its export retain it. A disk that cannot
// be cleaned becomes no image.
func checkSavedIdentity(t *testing.T, dataDir string) {
	t.Helper()
	run, dir := expectCLI(t, dataDir), t.TempDir()
	emulator.Output(t, dir, "sh", "-ec", "mkdir -p root/etc; echo source-id > root/etc/machine-id; echo lesson > root/notes; mke2fs -q -t ext4 -d root disk 8M")
	run(0, "", "image add system", filepath.Join(dir, "disk"))
	run(0, "", "vm create source --off --image system"+tinyVM)
	run(0, "", "image add saved --from-vm source")
	if strings.Contains(run(0, "lesson", "image export saved -"), "source-id") {
		t.Error("the saved image has the machine ID of its source")
	}
	run(0, "source-id", "vm export source -")

	emulator.Output(t, dir, "sh", "-ec", "printf XFSB > xfs; truncate -s 8M xfs")
	run(0, "", "image add xfs", filepath.Join(dir, "xfs"))
	run(0, "", "vm create fedora --off --image xfs"+tinyVM)
	run(1, "cloister vm export", "image add secrets --from-vm fedora")
}

// TestVMRequestsAreChecked covers checksums, user data, and the node's physical memory.
func TestVMRequestsAreChecked(t *testing.T) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		t.Fatal(err)
	}
	reserved := fmt.Sprintf("%dMiB", info.Totalram>>20-1100)
	d, disk := harness.Start(t, "--pool-min", "0", "--pool-max", "0", "--reserved-memory", reserved), smallDisk(t)
	run, dir := expectCLI(t, d.DataDir()), filepath.Dir(disk)
	emulator.Output(t, dir, "sh", "-c", `cp disk.raw bad.raw; sha512sum *.raw > SUMS; truncate -s 2M bad.raw; printf '#cloud-config\npackages: [git' > bad.yaml`)
	publisher := httptest.NewServer(http.FileServer(http.Dir(dir)))
	defer publisher.Close()
	run(1, "checksum mismatch", "image add small", publisher.URL+"/bad.raw", "--checksums", publisher.URL+"/SUMS")
	run(0, "", "image add small", publisher.URL+"/disk.raw", "--checksums", publisher.URL+"/SUMS")
	run(0, "debian-12", "image catalog")
	run(3, "the catalog has no image", "image add unlisted")
	run(2, "user data: yaml", "vm create one --image small --user-data", filepath.Join(dir, "bad.yaml"))

	const half = " --image small --cpus 1 --memory 512MiB --disk 64MiB"
	run(2, "1100 of 1100 free", "vm create big --image small --memory 2GiB")
	run(0, "2 of 2 seats", "workshop create lab --until 1h --seats 2 --dry-run"+half)
	run(6, "2 of 30 seats", "workshop create lab --until 1h --seats 30 --dry-run"+half)
	run(0, "warning: the nodes have capacity for 2 of 30", "workshop create lab --until 1h --seats 30"+half)
	run(0, "", "vm create three --off"+half)
	run(0, "", "vm create one"+half)
	run(0, "", "vm create two"+half)
	run(7, "is full", "vm create four"+half)
	d.Signal(syscall.SIGKILL)
	d.Up()
	eventually(t, vmWaitTimeout, func() error { return vmIs(t, d.Client(), "two", "running") })
	run(7, "overcommit-vm-memory", "vm start three")
	run(0, "", "vm stop --force one")
	run(0, "", "vm start three")
	run(0, "/console/shared-vm#", "vm credential create two", "Bruno Castel")
	run(0, "", "vm credential revoke two", "Bruno Castel")
	run(0, " in use; ", "status")
}

func TestDisksOfVMsStopAtTheReserve(t *testing.T) {
	d := harness.Start(t, "--storage", "image", "--storage-size", "1GiB", "--reserved-disk", "512MiB", "--sandbox-disk", "128MiB", "--pool-min", "0", "--pool-max", "0")
	run, dir, data := expectCLI(t, d.DataDir()), t.TempDir(), make([]byte, 32<<20)
	for _, name := range []string{"one", "two"} {
		_, _ = rand.Read(data)
		if err := os.WriteFile(filepath.Join(dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
		run(0, "", "image add", name, filepath.Join(dir, name))
	}
	run(0, "", "vm create one --off --image one"+tinyVM)
	free := leaveFree(t, d.DataDir()+"/node", (512+16)<<20)
	run(7, "reserved-disk", "vm export one", filepath.Join(dir, "copy"))
	run(7, "reserved-disk", "vm create two --off --image two"+tinyVM)
	free()
	eventually(t, time.Minute, func() error { // XFS frees blocks in the background
		if left := freeIn(t, d.DataDir()+"/node"); left < 640<<20 {
			return fmt.Errorf("%d MiB are free", left>>20)
		}
		return nil
	})
	run(0, "", "vm export one", filepath.Join(dir, "copy"))
}
