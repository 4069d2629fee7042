package hosts_test

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// imageMounts returns the mounts and loop devices of a daemon's storage image.
func imageMounts(t *testing.T, d *harness.Daemon) []string {
	t.Helper()
	text, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		t.Fatal(err)
	}
	all := strings.Split(string(text), "\n")
	backing, err := filepath.Glob("/sys/block/loop*/loop/backing_file")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range backing {
		if text, err := os.ReadFile(name); err == nil {
			all = append(all, name+" "+string(text))
		}
	}
	return slices.DeleteFunc(all, func(s string) bool { return !strings.Contains(s, d.DataDir()) })
}

// TestStorageImage runs sandboxes on a storage image. They must survive daemon restarts. A start after a host reboot must mount the image
// again, and a purge must delete it.
func TestStorageImage(t *testing.T) {
	d := harness.New(t, "--storage", "image", "--storage-size", "2GiB", "--reserved-disk", "16MiB", "--sandbox-disk", "256MiB", "--pool-max", "2", "--pool-min", "1")
	mounted := func(t *testing.T) {
		t.Helper()
		if got := imageMounts(t, d); len(got) != 2 {
			t.Errorf("mounts and loop devices: %q; want one of each", got)
		}
	}
	noneLeft := func() error { // the kernel detaches a loop device only after its last user closes it, which may be a probe
		if got := imageMounts(t, d); len(got) != 0 {
			return fmt.Errorf("mounts and loop devices: %q; want none", got)
		}
		return nil
	}
	d.Up()
	mounted(t)
	kept := create(t, d)
	run(t, d, kept.ID, "echo precious > a; sync")
	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGKILL} {
		t.Run("files outlive a daemon that ends by "+sig.String(), func(t *testing.T) {
			d.Signal(sig)
			if sig == syscall.SIGKILL { // the default uses an existing image
				d.Flags[slices.Index(d.Flags, "image")] = "auto"
			}
			d.Up()
			mounted(t)
			if got := run(t, d, kept.ID, "cat a"); got != "precious" {
				t.Errorf("read back %q; want precious", got)
			}
		})
	}
	t.Run("another storage type is rejected", func(t *testing.T) {
		d.Signal(syscall.SIGTERM)
		out, err := exec.CommandContext(t.Context(), harness.Binary(t), slices.Concat([]string{"up"}, d.Flags, []string{"--storage", "dir", "--storage-size", "0"})...).CombinedOutput()
		if err == nil || !strings.Contains(string(out), "storage.img") {
			t.Errorf("up --storage dir: %v: %s; want an error that names the image", err, out)
		}
	})
	t.Run("a host reboot leaves the image intact", func(t *testing.T) {
		for _, pid := range sentries(t, d.DataDir(), "") {
			if err := syscall.Kill(pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				t.Fatal(err)
			}
		}
		eventually(t, time.Minute, func() error { return syscall.Unmount(filepath.Join(d.DataDir(), "node"), 0) })
		eventually(t, time.Minute, noneLeft)
		d.Up()
		got, err := d.Client().GetSandbox(t.Context(), kept.ID)
		if err != nil || got.State != "lost" {
			t.Errorf("the sandbox from before the reboot is %s, %v; want it lost", got.State, err)
		}
		run(t, d, create(t, d).ID, "echo again > a; sync")
	})
	t.Run("a purge leaves nothing", func(t *testing.T) {
		node := nodeOf(t, d)
		d.Signal(syscall.SIGKILL)
		if out, code := d.CLI(t.Context(), append([]string{"down", "--purge"}, d.Flags...)...); code != 0 {
			t.Errorf("down --purge: exit code %d: %s", code, out)
		}
		eventually(t, time.Minute, noneLeft)
		if left := daemonResources(t, d, node); len(left) > 0 {
			t.Errorf("left behind: %q", left)
		}
		if _, err := os.Stat(d.DataDir()); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("data directory: %v; want it gone", err)
		}
	})
}

// TestStorageImageRejectsExistingData checks that a storage image does not hide the contents of an existing data directory, and that
// migrate-storage moves them into one.
func TestStorageImageRejectsExistingData(t *testing.T) {
	d := harness.New(t, "--storage", "auto")
	d.UseDisk("20G") // too small for an image by default
	d.Up()
	c := d.Client()
	if _, err := c.CreateVolume(t.Context(), client.CreateVolumeRequest{Name: "data", SizeBytes: 64 << 20}); err != nil {
		t.Fatal(err)
	}
	kept, err := c.CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 900, Volumes: []client.VolumeMount{{Volume: "data", Path: "/data"}}})
	if err != nil {
		t.Fatal(err)
	}
	run(t, d, kept.ID, "sleep 36000 </dev/null >/dev/null 2>&1 & echo $! > pid; head -c 9000000 /dev/urandom > a; cat a > /data/a; sha256sum a /data/a > sums")
	d.Signal(syscall.SIGTERM)
	for want, args := range map[string][]string{"plain directory": {"up", "--storage", "image"}, kept.ID + " is running": {"migrate-storage"}} {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), slices.Concat(args[:1], d.Flags, args[1:])...)
		if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%q: %v: %s; want an error with %q", args, err, out, want)
		}
	}
	d.Up()
	run(t, d, kept.ID, "cat /dev/null")
	if _, err := os.Stat(filepath.Join(d.DataDir(), "storage.img")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the image: %v; want none", err)
	}

	if _, err := c.PauseSandbox(t.Context(), kept.ID, "memory"); err != nil {
		t.Fatal(err)
	}
	d.Signal(syscall.SIGTERM)
	if out, code := d.CLI(t.Context(), append([]string{"migrate-storage"}, d.Flags...)...); code != 0 {
		t.Fatalf("migrate-storage: exit code %d: %s", code, out)
	}
	d.Up()
	if _, err := c.ResumeSandbox(t.Context(), kept.ID, client.ResumeSandboxRequest{TimeoutSeconds: 900}); err != nil {
		t.Fatal(err)
	}
	run(t, d, kept.ID, "kill -0 $(cat pid) && sha256sum -c sums")
	run(t, d, create(t, d).ID, "cat /dev/null")
	checkPauseSharesBlocks(t, d)
}

// TestDefaultStorage checks that a new data directory on ext4 gets an image, which grows for a large volume and for a guest's files,
// and shrinks afterwards.
func TestDefaultStorage(t *testing.T) {
	d := harness.New(t, "--storage", "auto", "--pool-max", "0", "--pool-min", "0")
	d.UseDisk("64G")
	d.Up()
	checkPauseSharesBlocks(t, d)
	node := filepath.Join(d.DataDir(), "node")
	if _, err := d.Client().CreateVolume(t.Context(), client.CreateVolumeRequest{Name: "large", SizeBytes: 20 << 30}); err != nil {
		t.Errorf("create a volume that is larger than the image: %v", err)
	}
	filler, err := os.Create(filepath.Join(node, "filler"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(syscall.Fallocate(int(filler.Fd()), 0, 0, 9<<30), filler.Close()); err != nil {
		t.Fatal(err)
	}
	eventually(t, time.Minute, func() error {
		if free := freeIn(t, node); free < 9<<30 {
			return fmt.Errorf("%d MiB are free in the image", free>>20)
		}
		return nil
	})
	before := freeIn(t, d.DataDir())
	if err := os.Truncate(filler.Name(), 0); err != nil {
		t.Fatal(err)
	}
	eventually(t, 2*time.Minute, func() error {
		if returned := freeIn(t, d.DataDir()) - before; returned < 4<<30 {
			return fmt.Errorf("the image has returned %d MiB to the host", returned>>20)
		}
		return nil
	})
}

// TestConcurrentAllocations checks that new sandboxes can together allocate several times what an idle node has free in its image.
func TestConcurrentAllocations(t *testing.T) {
	d := harness.New(t, "--storage", "auto", "--base-sources", "dir:"+harness.TinyTree(t, "fallocate"))
	d.UseDisk("160G")
	d.Up()
	ids := make([]string, 8)
	for i := range ids {
		ids[i] = create(t, d).ID
	}
	var guests sync.WaitGroup
	for _, id := range ids {
		guests.Go(func() {
			if out, code := d.CLI(t.Context(), "sandbox", "exec", id, "fallocate -l 8G large"); code != 0 {
				t.Errorf("sandbox %s: exit code %d: %s", id, code, out)
			}
		})
	}
	guests.Wait()
	for _, id := range ids {
		awaitReason(t, d, id, "running", "")
	}
}

// checkPauseSharesBlocks checks that the checkpoint of a paused sandbox shares its files' blocks with a snapshot of it.
func checkPauseSharesBlocks(t *testing.T, d *harness.Daemon) {
	t.Helper()
	s := create(t, d)
	run(t, d, s.ID, "head -c 16000000 /dev/urandom > big")
	if out, code := d.CLI(t.Context(), "sandbox", "snapshot", s.ID); code != 0 {
		t.Fatalf("snapshot: exit code %d: %s", code, out)
	}
	if _, err := d.Client().PauseSandbox(t.Context(), s.ID, "memory"); err != nil {
		t.Fatal(err)
	}
	sharing := 0
	for _, dir := range checkpoints(t, d) {
		out, _ := exec.CommandContext(t.Context(), "filefrag", "-v", filepath.Join(dir, "state", "pages.img")).Output() // not every entry is a checkpoint
		if strings.Contains(string(out), "shared") {
			sharing++
		}
	}
	if sharing < 2 {
		t.Errorf("%d checkpoints have shared blocks; want at least 2", sharing)
	}
}

func freeIn(t *testing.T, dir string) int64 {
	t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	return int64(st.Bavail) * st.Bsize
}

// TestStorageImageKilled kills the first start while it creates and mounts the image. The next start must succeed.
func TestStorageImageKilled(t *testing.T) {
	d := harness.New(t, "--storage", "image", "--storage-size", "1GiB", "--reserved-disk", "16MiB", "--sandbox-disk", "64MiB", "--pool-max", "0", "--pool-min", "0")
	for i := range 8 {
		cmd := exec.CommandContext(t.Context(), harness.Binary(t), append([]string{"up"}, d.Flags...)...)
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		pause(t.Context(), time.Duration(15+8*i)*time.Millisecond)
		if err := cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait() // it was killed
		if got := imageMounts(t, d); len(got) != 0 && len(got) != 2 {
			t.Errorf("mounts and loop devices: %q; want both or none", got)
		}
	}
	d.Up()
	if got := imageMounts(t, d); len(got) != 2 {
		t.Errorf("mounts and loop devices: %q; want one of each", got)
	}
	if _, err := d.Client().CreateSandbox(t.Context(), client.CreateSandboxRequest{TimeoutSeconds: 60}); err != nil {
		t.Error(err)
	}
}
