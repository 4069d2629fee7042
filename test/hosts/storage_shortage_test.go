package hosts_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/test/harness"
)

// awaitReason waits until a sandbox has a state, and a reason that starts with a prefix. An empty prefix means no reason.
func awaitReason(t *testing.T, d *harness.Daemon, id, state, prefix string) {
	t.Helper()
	eventually(t, 2*time.Minute, func() error {
		s, err := d.Client().GetSandbox(t.Context(), id)
		if err == nil && (s.State != state || !strings.HasPrefix(s.Reason, prefix) || prefix == "" && s.Reason != "") {
			err = fmt.Errorf("sandbox %s is %s (%s); want %s (%s)", id, s.State, s.Reason, state, prefix)
		}
		return err
	})
}

// awaitOutput repeats a command until its output has a text.
func awaitOutput(t *testing.T, d *harness.Daemon, text string, args ...string) {
	t.Helper()
	eventually(t, 2*time.Minute, func() error {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"--data-dir", d.DataDir()}, args...)...)
		if out, _ := cmd.CombinedOutput(); !strings.Contains(string(out), text) {
			return fmt.Errorf("%q printed %q; want %q", args, out, text)
		}
		return nil
	})
}

// leaveFree fills a directory's file system except for some bytes. free undoes that.
func leaveFree(t *testing.T, dir string, bytes int64) (free func()) {
	t.Helper()
	f, err := os.Create(filepath.Join(dir, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(syscall.Fallocate(int(f.Fd()), 0, 0, freeIn(t, dir)-bytes), f.Close()); err != nil {
		t.Fatal(err)
	}
	return func() {
		if err := os.Remove(f.Name()); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFullDiskFreezesTheWriter(t *testing.T) {
	for _, storage := range []string{"dir", "auto"} {
		t.Run(storage, func(t *testing.T) {
			d := harness.New(t, "--storage", storage, "--reserved-disk", "512MiB", "--base-sources", "dir:"+harness.TinyTree(t, "dd", "wc"), "--pool-max", "0", "--pool-min", "0")
			d.UseDisk("32G")
			d.Up()
			writer, neighbor, node := create(t, d).ID, create(t, d).ID, filepath.Join(d.DataDir(), "node")
			if storage == "auto" {
				leaveFree(t, d.DataDir(), 1<<30) // the image cannot grow
			}
			free := leaveFree(t, node, 600<<20)
			// The file fits, so that a starved daemon does not fail the test.
			run(t, d, writer, "(sleep 3; dd if=/dev/zero of=big bs=1M count=450; echo status $? >done) </dev/null >/dev/null 2>&1 &")
			awaitReason(t, d, writer, "running", "frozen: its node is low on disk space, and sandbox "+writer)
			t.Logf("%d MiB are left of the reserve", freeIn(t, node)>>20)
			awaitOutput(t, d, "sandbox "+writer, "events", "--type", "frozen")
			awaitOutput(t, d, "low on disk space", "sandbox", "logs", writer)
			awaitOutput(t, d, "low on disk space", "sandbox", "exec", writer, "true")
			run(t, d, neighbor, "head -c 1000000 /dev/urandom >a")
			if _, err := d.Client().PauseSandbox(t.Context(), neighbor, "memory"); err != nil {
				t.Errorf("pause the neighbor: %v", err)
			}
			d.Signal(syscall.SIGKILL)
			d.Up()
			awaitReason(t, d, writer, "running", "frozen")
			free()
			awaitReason(t, d, writer, "running", "")
			awaitOutput(t, d, "status 0", "sandbox", "exec", writer, "cat done")
			if got := run(t, d, writer, "wc -c <big"); got != strconv.Itoa(450<<20) {
				t.Errorf("the file has %s bytes", got)
			}
		})
	}
}

// TestFullMemoryPausesTheCause lets all sandboxes fit into the budget, so that a starved daemon does not fail the test. The cause
// writes random data: a checkpoint omits pages of zeros, so their sandbox would fit again immediately.
func TestFullMemoryPausesTheCause(t *testing.T) { //nolint:tparallel // each case takes 1 GiB of memory
	t.Parallel()
	t.Run("one burst", func(t *testing.T) { exhaustMemory(t, 245, "dd if=/dev/urandom of=/dev/shm/a bs=1M count=570") })
	t.Run("continued growth", func(t *testing.T) {
		exhaustMemory(t, 255, "dd if=/dev/urandom of=/dev/shm/a bs=1M count=540 && for ((i = 0; i < 15; i++)); do sleep 1; dd if=/dev/zero of=/dev/shm/$i bs=1M count=2; done")
	})
}

// exhaustMemory runs a command that causes a shortage beside two neighbors, and checks that only its sandbox is paused, until they free memory.
func exhaustMemory(t *testing.T, neighborMiB int, grow string) {
	t.Helper()
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		t.Fatal(err)
	}
	reserved := fmt.Sprintf("%dMiB", info.Totalram>>20-1200)
	d := harness.Start(t, "--reserved-memory", reserved, "--base-sources", "dir:"+harness.TinyTree(t, "dd"),
		"--sandbox-memory", "1150MiB", "--pool-max", "0", "--pool-min", "0", "--parked-sentries", "0")
	largest, neighbors := create(t, d).ID, []string{create(t, d).ID, create(t, d).ID}
	for _, id := range neighbors {
		run(t, d, id, fmt.Sprintf("dd if=/dev/zero of=/dev/shm/a bs=1M count=%d", neighborMiB))
	}
	run(t, d, largest, "(sleep 2; "+grow+"; echo status $? >done) </dev/null >/dev/null 2>&1 &")
	awaitReason(t, d, largest, "paused", "its node is low on memory, and sandbox "+largest)
	pause(t.Context(), 2*time.Second) // the node considers a resume every second
	if s, err := d.Client().GetSandbox(t.Context(), largest); err != nil || s.State != "paused" {
		t.Errorf("before its neighbors have freed memory, the sandbox is %s, %v; want paused", s.State, err)
	}
	for _, id := range neighbors {
		awaitReason(t, d, id, "running", "")
		run(t, d, id, "rm /dev/shm/a")
	}
	awaitReason(t, d, largest, "running", "")
	awaitOutput(t, d, "status 0", "sandbox", "exec", largest, "cat done")
	out, _ := d.CLI(t.Context(), "events", "--sandbox", largest)
	t.Log(out)
}
