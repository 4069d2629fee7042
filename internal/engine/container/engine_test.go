package container_test

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/enginetest"
)

func TestEngine(t *testing.T) {
	enginetest.Run(t, func(t *testing.T) enginetest.Host {
		t.Helper()
		h := newTestHost(t)
		return enginetest.Host{
			Open:         func(t *testing.T) engine.Engine { t.Helper(); return h.open(t) },
			IdleSpec:     func(*testing.T) engine.Spec { return h.spec("sleep") },
			ExitingSpec:  func(_ *testing.T, code int) engine.Spec { return h.spec("exit", strconv.Itoa(code)) },
			StatefulSpec: func(t *testing.T) engine.Spec { t.Helper(); return h.server(t) },
			BrokenSpec: func(*testing.T) engine.Spec {
				s := h.spec()
				s.Args = []string{"/no-such-program"}
				return s
			},
			RestoreSpec: func(t *testing.T, s engine.Spec, checkpoint string) engine.Spec {
				t.Helper()
				s.ID, s.Checkpoint = types.NewSandboxID("testno"), checkpoint
				return h.attach(t, s)
			},
			Put: func(t *testing.T, s engine.Spec, memory, file string) {
				t.Helper()
				h.ask(t, s.ID, "keep "+memory)
				h.ask(t, s.ID, "put /kept "+file)
			},
			Get: func(t *testing.T, s engine.Spec) (string, string) {
				t.Helper()
				return h.ask(t, s.ID, "kept"), h.ask(t, s.ID, "cat /kept")
			},
			Write: func(t *testing.T, s engine.Spec, path, text string) error {
				t.Helper()
				if got := h.ask(t, s.ID, "put "+path+" "+text); got != "<nil>" {
					return errors.New(got)
				}
				return nil
			},
			Read: func(t *testing.T, s engine.Spec, path string) (string, error) {
				t.Helper()
				return h.ask(t, s.ID, "cat "+path), nil
			},
			Age: func(t *testing.T, checkpoint string) {
				t.Helper()
				editManifest(t, checkpoint, `"format":1`, `"format":9`)
			},
			Leaked: h.leaked,
		}
	})
}

func editManifest(t *testing.T, checkpoint, from, to string) {
	t.Helper()
	path := filepath.Join(checkpoint, "checkpoint.json")
	raw, err := os.ReadFile(path)
	must(t, errors.Join(err, os.WriteFile(path, bytes.Replace(raw, []byte(from), []byte(to), 1), 0o600)))
}

func TestDenials(t *testing.T) {
	h := newTestHost(t)
	_, results := h.probe(t, h.open(t), "denied")
	for _, line := range results {
		if !strings.HasSuffix(line, "operation not permitted") && !strings.HasSuffix(line, "read-only file system") {
			t.Errorf("%s; want it denied", line)
		}
	}
	if len(results) != 18 {
		t.Errorf("got %d results, want 18", len(results))
	}
}

func TestRootCanAdminister(t *testing.T) {
	h := newTestHost(t)
	_, results := h.probe(t, h.open(t), "allowed")
	for _, line := range results {
		if !strings.HasSuffix(line, ": <nil>") {
			t.Error(line)
		}
	}
}

// TestIDRanges includes a guest of an earlier daemon.
func TestIDRanges(t *testing.T) {
	h, seen := newTestHost(t), map[string]bool{}
	for range 3 {
		s := h.server(t)
		must(t, h.open(t).Start(testContext(t), s))
		fields := strings.Fields(h.ask(t, s.ID, "cat /proc/self/uid_map"))
		if len(fields) != 3 || fields[1] == "0" || seen[fields[1]] {
			t.Fatalf("got the ID map %v after %v", fields, seen)
		}
		seen[fields[1]] = true
	}
	if devices := h.loopDevices(); len(devices) != 4 {
		t.Errorf("got the loop devices %v, want one for each disk and one for the image", devices)
	}
}

func TestLimits(t *testing.T) {
	h := newTestHost(t)
	e, s := h.open(t), h.server(t)
	s.Limits.MilliCPU = 500
	must(t, e.Start(testContext(t), s))
	if got := h.ask(t, s.ID, "write /big 100000000"); !strings.HasSuffix(got, "ENOSPC") {
		t.Errorf("writing more than the disk limit: %s", got)
	}
	if got := h.ask(t, s.ID, "hog 400000000"); !strings.Contains(got, "killed") {
		t.Errorf("allocating more than the memory limit: %s", got)
	}
	k, err := e.Killed(testContext(t), s.ID)
	if err != nil || k.LimitBytes != s.Limits.MemoryBytes || k.Name != "" && k.Name != "exe" {
		t.Errorf("got the kill %+v, %v", k, err)
	}
	for files, want := range map[string]string{"pids.max": "1024", "cpu.[mc][af][xs]*": "50000"} {
		found := slices.ContainsFunc(h.cgroups(string(s.ID)+"/"+files), func(path string) bool {
			raw, _ := os.ReadFile(path)
			return slices.Contains(strings.Fields(string(raw)), want)
		})
		if !found {
			t.Errorf("no cgroup file %s has the limit %s", files, want)
		}
	}
	if got := h.ask(t, s.ID, "cpus"); got != "1" {
		t.Errorf("the guest that survived has %s CPUs, want 1", got)
	}
}

func TestFirstProcessOutOfMemory(t *testing.T) {
	h := newTestHost(t)
	e, s := h.open(t), h.spec("alloc", "400000000")
	must(t, e.Start(testContext(t), s))
	if exit, err := e.Wait(testContext(t), s.ID); err != nil || !exit.OOM || !strings.Contains(exit.Reason, "128") {
		t.Errorf("got %+v, %v, want an exit for lack of memory that names the limit", exit, err)
	}
}

func TestLayer(t *testing.T) {
	h := newTestHost(t)
	e, dir := h.open(t), t.TempDir()
	s, result := h.probe(t, e, "change")
	if result[0] != "<nil>" {
		t.Fatal(result)
	}
	saved, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Kind: engine.SaveLayer, Dir: dir})
	if must(t, err); saved.Bytes > 1<<20 {
		t.Errorf("the layer takes %d bytes, want its holes kept", saved.Bytes)
	}
	raw, err := os.ReadFile(filepath.Join(dir, engine.LayerFile))
	must(t, err)
	var got []string
	for r := tar.NewReader(bytes.NewReader(raw)); ; {
		entry, err := r.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		must(t, err)
		content, err := io.ReadAll(r)
		must(t, err)
		line := fmt.Appendf(nil, "%s %c %o %d:%d %d %s%s", entry.Name, entry.Typeflag, entry.Mode, entry.Uid, entry.Gid, entry.Size, entry.Linkname, bytes.TrimRight(content, "\x00"))
		for _, name := range slices.Sorted(maps.Keys(entry.PAXRecords)) {
			if attribute, ok := strings.CutPrefix(name, "SCHILY.xattr."); ok {
				line = fmt.Appendf(line, " %s(%d)", attribute, len(entry.PAXRecords[name]))
			}
		}
		got = append(got, string(bytes.TrimSpace(line)))
	}
	want := []string{
		"a 0 644 1000:100 4 text", "b 1 644 1000:100 0 a", "c 2 777 0:0 0 /etc/passwd", "capable 0 755 0:0 1 x security.capability(20)",
		"etc/ 5 755 0:0 0", "etc/.wh.gone 0 600 0:0 0", "fifo 6 600 0:0 0", "out/ 5 755 0:0 0", "out/.wh..wh..opq 0 600 0:0 0",
		"replaced/ 5 750 0:0 0", "replaced/.wh..wh..opq 0 600 0:0 0", "sparse 0 644 0:0 33554432 start",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got the layer\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestMountPaths(t *testing.T) {
	h := newTestHost(t)
	e, s, ctx := h.open(t), h.server(t), testContext(t)
	must(t, e.Start(ctx, s))
	volume, outside := t.TempDir(), t.TempDir()
	for _, command := range []string{"symlink ../../../" + outside + " /link", "symlink /proc/self/root /magic", "mkdir /home", "mkdir /home/user", "chown 1000 100 /home/user"} {
		if got := h.ask(t, s.ID, command); got != "<nil>" {
			t.Fatalf("%s: %s", command, got)
		}
	}
	for _, path := range []string{"/link/x", "/magic/x", "/guest", "/guest/x"} {
		if err := e.Mount(ctx, s.ID, engine.Mount{Dir: volume, Path: path}); !errors.As(err, new(*engine.MountPointError)) {
			t.Errorf("mount at %s: got %v, want a MountPointError", path, err)
		}
	}
	if entries, _ := os.ReadDir(outside); len(entries) > 0 {
		t.Errorf("a link led out of the guest, to %v", entries)
	}

	const path = "/home/user/a/data"
	must(t, e.Mount(ctx, s.ID, engine.Mount{Dir: volume, Path: path}))
	owner, err := e.PrepareHome(ctx, s.ID, "user", []string{path})
	must(t, errors.Join(err, e.ChownMount(ctx, s.ID, path, owner)))
	var st syscall.Stat_t
	must(t, syscall.Stat(volume, &st))
	if parent, top := h.ask(t, s.ID, "owner /home/user/a"), h.ask(t, s.ID, "owner "+path); parent != "1000:100" || top != parent || st.Uid != 1000 {
		t.Errorf("got the owners %s and %s, and %d on the host; want the user's IDs everywhere", parent, top, st.Uid)
	}
	if owner, err := e.PrepareHome(ctx, s.ID, "nobody-else", nil); err != nil || owner != (engine.Owner{}) {
		t.Errorf("an unknown user: got %v, %v, want root", owner, err)
	}
	if err := e.ChownMount(ctx, s.ID, "/proc/sys", owner); !errors.Is(err, syscall.EPERM) {
		t.Errorf("chown of a directory of the host: got %v, want EPERM", err)
	}
}

func TestSetAddress(t *testing.T) {
	h := newTestHost(t)
	e, s := h.open(t), h.server(t)
	must(t, e.Start(testContext(t), s))
	for _, address := range []netip.Addr{netip.MustParseAddr("198.18.0.7"), h.addresses[s.ID]} {
		must(t, e.SetAddress(testContext(t), s.ID, address))
		list, err := e.List(testContext(t))
		must(t, err)
		routes, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/fib_trie", list[0].PID))
		if must(t, err); !strings.Contains(string(routes), address.String()+"\n") {
			t.Errorf("the guest lacks %s:\n%s", address, routes)
		}
	}
	if got := h.ask(t, s.ID, "host"); got != string(s.ID) {
		t.Errorf("at its first address again, the guest answers %q", got)
	}
}

// TestSalvage saves the files of a guest that has died, without its record, as after a power failure.
func TestSalvage(t *testing.T) {
	h := newTestHost(t)
	e, s, ctx := h.open(t), h.server(t), testContext(t)
	if _, err := e.Salvage(ctx, s.ID, t.TempDir()); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("an unknown guest: got %v, want ErrNotFound", err)
	}
	must(t, e.Start(ctx, s))
	h.ask(t, s.ID, "put /kept latest")
	if _, err := e.Salvage(ctx, s.ID, t.TempDir()); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("a running guest: got %v, want ErrConflict", err)
	}
	list, err := e.List(ctx)
	must(t, errors.Join(err, syscall.Kill(list[0].PID, syscall.SIGKILL)))
	_, err = e.Wait(ctx, s.ID)
	must(t, errors.Join(err, os.Truncate(filepath.Join(h.cfg.Root, string(s.ID), "guest.json"), 0)))

	e, dir := h.open(t), t.TempDir()
	_, err = e.Salvage(ctx, s.ID, dir)
	must(t, errors.Join(err, e.Stop(ctx, s.ID)))
	s = h.server(t)
	s.Checkpoint = dir
	must(t, e.Start(ctx, s))
	if got := h.ask(t, s.ID, "cat /kept"); got != "latest" {
		t.Errorf("got %q, want the latest file", got)
	}

	editManifest(t, dir, `"container"`, `"qemu"`)
	s.ID = types.NewSandboxID("testno")
	if err := e.Start(ctx, s); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("the disk of a VM: got %v, want ErrUnsupported", err)
	}
}

func TestVolatileGuestIsSavedWhole(t *testing.T) {
	h := newTestHost(t)
	e, s, dir := h.open(t), h.server(t), t.TempDir()
	s.Volatile = true
	must(t, e.Start(testContext(t), s))
	if mounts := h.ask(t, s.ID, "cat /proc/self/mounts"); !strings.Contains(mounts, "volatile") {
		t.Errorf("the root is not volatile:\n%s", mounts)
	}
	h.ask(t, s.ID, "put /kept text")
	_, err := e.Save(testContext(t), s.ID, engine.SaveSpec{Kind: engine.SaveFiles, Dir: dir})
	s = h.server(t)
	s.Checkpoint = dir
	must(t, errors.Join(err, e.Start(testContext(t), s)))
	if got := h.ask(t, s.ID, "cat /kept"); got != "text" {
		t.Errorf("got %q from the copy", got)
	}
}

func TestCyclesLeaveNothing(t *testing.T) { cycle(t, 20) }

func TestThousandCycles(t *testing.T) { cycle(t, 1000) }

func cycle(t *testing.T, count int) {
	t.Helper()
	h := newTestHost(t)
	e := h.open(t)
	var g errgroup.Group
	g.SetLimit(4)
	for range count {
		g.Go(func() error {
			s := h.spec("sleep")
			return errors.Join(e.Start(t.Context(), s), e.Stop(t.Context(), s.ID))
		})
	}
	must(t, g.Wait())
	if left := h.leaked(t); len(left) > 0 {
		t.Errorf("leaked on the host: %v", left)
	}
}
