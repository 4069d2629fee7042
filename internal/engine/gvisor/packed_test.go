package gvisor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/sentry/state/checkpointfiles"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// same fails unless a command has the same result as in the model.
func (g *pageGuest) same(command, model string) {
	g.t.Helper()
	if got := g.ask(command); got != model {
		g.t.Fatalf("%s (-model +guest):\n%.3000s", command, cmp.Diff(strings.Split(model, "\n"), strings.Split(got, "\n")))
	}
}

func (g *pageGuest) packedBytes() int64 {
	g.t.Helper()
	var r sentryproto.Records
	g.check(g.e.call(testContext(g.t), g.guest(), sentryproto.CallRecords, &r))
	return r.HeapBytes
}

// withFiles boots a guest that has small files below /p.
func (l *pageLab) withFiles(files int) *pageGuest {
	l.t.Helper()
	g := l.boot(256)
	g.want(fmt.Sprint("model fill /p ", files), "<nil>")
	return g
}

func savedBytes(t *testing.T, dir, name string) int64 {
	t.Helper()
	m, err := readManifest(dir)
	if err != nil {
		t.Fatal(err)
	}
	return m.Files[name].Bytes
}

// TestPackedForksMatchAnUnsavedGuest makes the same random changes in generations of forks and in a guest that is never saved.
func TestPackedForksMatchAnUnsavedGuest(t *testing.T) {
	l, rng := newPageLab(t, newTestEnvIn(t, reflinkDisk(t, 1<<30))), seeded(t)
	model, g := l.boot(256), l.boot(256)
	both := func(command string) { t.Helper(); g.same(command, model.ask(command)) }
	for _, command := range []string{"rmall /srv/d", "model fill /srv/d 3", "rm /srv/change/" + fileChanges()[0], "put /srv/change/" + fileChanges()[1] + " new"} {
		both(command) // an opaque directory, a whiteout and a copy of a file of the image
	}
	for generation, steps := range []int{400, 3, 30, 200, 1, 10, 300, 5, 60, 2, 100, 20} {
		change := fmt.Sprint("model change ", rng.Uint64(), steps)
		during := make(chan string, 1)
		go func(w wire) { got, _ := w.try(t, change); during <- got }(g.wire)
		g.snapshot() // while the guest works
		model.same(change, <-during)
		exact := ""
		if generation%4 == 3 {
			exact = g.ask("model exact /srv")
		}
		parent := g
		if rng.IntN(3) == 0 {
			g, _ = g.move("", nil)
		} else {
			g = g.clone(g.snapshot())
		}
		parent.want("rmall /srv/tree0", "<nil>")
		parent.stop()
		if g.packedBytes() == 0 {
			t.Fatalf("generation %d has no packed files", generation)
		}
		if exact != "" {
			g.same("model read /srv", model.ask("model list /srv"))
			g.same("model exact /srv", exact)
		}
		both("inodes /")
		both("df /")
	}
	g.snapshot()
	files, _ := g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	expected, _ := g.save(t, g.e, model.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles})
	g.clone(files).same("model list /srv", model.clone(expected).ask("model list /srv"))
	if n := g.packedBytes(); n != 0 {
		t.Errorf("records still count as %d bytes after all were unpacked", n)
	}
	g.snapshot()
	for _, command := range []string{"rmall /srv", "inodes /", "df /"} {
		both(command)
	}
}

// TestPackedStateIgnoresFiles also deletes every second file, which must not leave a run of pages for each of the others.
func TestPackedStateIgnoresFiles(t *testing.T) {
	l := newPageLab(t, newTestEnv(t))
	g := l.withFiles(3000)
	empty, full := l.withFiles(1).snapshot(), g.snapshot()
	g.want("model thin /p 3000", "<nil>")
	want := g.ask("model exact /p")
	thinned := g.snapshot()
	for name, slack := range map[string]int64{checkpointfiles.StateFileName: 80 << 10, checkpointfiles.PagesMetadataFileName: 24 << 10} {
		if a, b, c := savedBytes(t, empty, name), savedBytes(t, full, name), savedBytes(t, thinned, name); max(b, c) > a+slack {
			t.Errorf("%s has %d bytes without files, %d with them and %d with half of them", name, a, b, c)
		}
	}
	g.clone(thinned).same("model exact /p", want)
}

// TestPackedFilesReachEverySave covers the saves that walk the tree. The daemon requests no unpacking, so those of 0.3 behave the same.
func TestPackedFilesReachEverySave(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).withFiles(500)
	want, from, extracted := g.ask("model list /p"), g.spec, t.TempDir()
	from.ID, from.Checkpoint = types.NewSandboxID("testno"), g.snapshot()
	_, err := g.e.ExtractFiles(testContext(t), from, extracted)
	g.check(err)
	g.clone(extracted).same("model list /p", want)
	dir, _ := g.save(t, g.e, g.spec.ID, engine.SaveSpec{Kind: engine.SaveLayer})
	if got := strings.Count(strings.Join(describeLayer(t, filepath.Join(dir, engine.LayerFile)), "\n"), "/name-"); got != 500 {
		t.Errorf("the layer has %d of 500 files", got)
	}
}

func TestPackedOnAFullDisk(t *testing.T) {
	needHost(t)
	disk := t.TempDir()
	if err := unix.Mount("none", disk, "tmpfs", 0, "size=32m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Unmount(disk, unix.MNT_DETACH) })
	l, target := newPageLab(t, newTestEnv(t)), filepath.Join(disk, "checkpoint")
	l.scratch = disk
	l.check(os.Mkdir(target, dirMode))
	g := l.withFiles(3000)
	g.want("model thin /p 1000", "<nil>")
	want := g.ask("model exact /p")
	filler, err := os.Create(filepath.Join(disk, "filler"))
	g.check(err)
	defer func() { _ = filler.Close() }()
	if _, err := filler.Write(make([]byte, 32<<20)); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("fill the disk: %v", err)
	}
	if _, err := g.e.Save(testContext(t), g.spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Dir: target}); err == nil {
		t.Error("a save to the full disk succeeded")
	}
	full := g.snapshot() // to another disk
	g.check(filler.Truncate(0))
	freed := g.snapshot()
	if a, b := savedBytes(t, full, checkpointfiles.StateFileName), savedBytes(t, freed, checkpointfiles.StateFileName); a < b+64<<10 {
		t.Errorf("the state has %d bytes with a full disk and %d afterwards, want the records to move to the disk", a, b)
	}
	for _, guest := range []*pageGuest{g, g.clone(full), g.clone(freed)} {
		guest.same("model exact /p", want)
	}
}

// cancelOnWrite cancels a context once it has a line of the log.
type cancelOnWrite struct {
	text   string
	cancel func()
}

func (w *cancelOnWrite) Write(line []byte) (int, error) {
	w.text += string(line)
	w.cancel()
	return len(line), nil
}

func TestPackedRecordIsDamaged(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).withFiles(1500)
	dir := g.snapshot()
	path := filepath.Join(dir, checkpointfiles.PagesFileName)
	pages, err := os.ReadFile(path)
	g.check(err)
	g.check(os.WriteFile(path, bytes.ReplaceAll(pages, []byte("\x0aname-75.js"), []byte("\x0aname-75.JS")), fileMode))
	g = g.clone(dir)
	for range 2 {
		for _, command := range []string{"ls /p/1", "cat /p/1/name-60.js", "put /p/1/new text", "rm /p/1"} {
			if got := g.ask(command); !strings.Contains(got, unix.EIO.Error()) {
				t.Errorf("%s: got %q, want an I/O error", command, got)
			}
		}
		g.want("cat /p/2/name-100.js", "100")
		g = g.clone(g.snapshot()) // the damage does not prevent a pause
	}
	_, err = g.e.Save(testContext(t), g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles, Dir: t.TempDir()})
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	logged := &cancelOnWrite{cancel: cancel}
	g.e.log = slog.New(slog.NewTextHandler(logged, &slog.HandlerOptions{Level: slog.LevelError}))
	_, _ = g.e.Killed(ctx, g.spec.ID) // reads the notices
	for what, text := range map[string]string{"a save of the files": fmt.Sprint(err), "the log": logged.text, "dmesg": string(g.spec.ID) + g.ask("dmesg")} {
		if !strings.Contains(text, string(g.spec.ID)) || !strings.Contains(text, "/p/1") || !strings.Contains(text, "damaged") {
			t.Errorf("%s reports %q, want the sandbox and the damaged directory", what, text)
		}
	}
}

// TestPackedMetadataCounts checks that saves do not let a guest accumulate more metadata than it can unpack.
func TestPackedMetadataCounts(t *testing.T) {
	p := newTestEnv(t)
	p.sentryBytes = 48 << 20
	g := newPageLab(t, p).boot(16)
	var counts []int
	for i := range 3 {
		g.want(fmt.Sprint("attributes /a", i), unix.ENOSPC.Error())
		counts = append(counts, len(strings.Fields(g.ask(fmt.Sprint("ls /a", i)))))
		g = g.clone(g.snapshot())
	}
	if counts[1]+counts[2] > counts[0]/3 {
		t.Errorf("the guest created %v files between saves, want few after the first", counts)
	}
	total, cached := g.e.cgroups.Charged("")
	g.check(g.e.cgroups.SetLimit("", total-cached+g.packedBytes()/2))
	if _, err := g.e.Save(testContext(t), g.spec.ID, engine.SaveSpec{Kind: engine.SaveFiles, Dir: t.TempDir()}); !strings.Contains(fmt.Sprint(err), "node's memory") {
		t.Errorf("a save of the files without the memory to unpack them: %v", err)
	}
	g.check(g.e.cgroups.LiftLimit(""))
	g.want("rmall /a0", "<nil>")
	await(t, "space for a file", func() bool { return g.ask("put /last text") == "<nil>" })
	if text := g.ask("dmesg"); strings.Contains(text, "Out of memory") {
		t.Errorf("a process was killed: %s", text)
	}
}
