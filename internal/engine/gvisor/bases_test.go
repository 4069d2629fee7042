package gvisor

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
)

// pageLab starts guests that serve the commands of testdata/guest/pages.go.
type pageLab struct {
	testEnv

	t     *testing.T
	e     *Engine
	links int
}

type pageGuest struct {
	*pageLab

	spec engine.Spec
	wire wire
}

func newPageLab(t *testing.T, p testEnv) *pageLab {
	t.Helper()
	return &pageLab{testEnv: p, t: t, e: p.open(t)}
}

func (l *pageLab) start(s engine.Spec) *pageGuest {
	l.t.Helper()
	w := newWireAt(l.t, l.links)
	l.links++
	s.ID, s.NetNS = types.NewSandboxID("testno"), w.path
	l.check(l.e.Start(testContext(l.t), s))
	s.Stream, s.Checkpoint, s.CopyMemory, s.Hold = nil, "", false, false
	return &pageGuest{l, s, w}
}

// boot starts a guest with a memory limit, and runs commands in it.
func (l *pageLab) boot(mib int64, commands ...string) *pageGuest {
	l.t.Helper()
	s := l.spec(l.t, "serve", fmt.Sprintf(":%d", guestPort))
	s.Limits.MemoryBytes = mib << 20
	g := l.start(s)
	for _, c := range commands {
		g.want(c, "ok")
	}
	return g
}

func (l *pageLab) check(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (g *pageGuest) ask(command string) string { g.t.Helper(); return g.wire.ask(g.t, command) }

func (g *pageGuest) want(command, want string) {
	g.t.Helper()
	if got := g.ask(command); got != want {
		g.t.Fatalf("%s: got %s, want %s", command, got, want)
	}
}

func (g *pageGuest) checkpoint(spec engine.SaveSpec) string {
	g.t.Helper()
	spec.Kind = engine.SaveMemory
	dir, _ := g.save(g.t, g.e, g.spec.ID, spec)
	return dir
}

func (g *pageGuest) snapshot() string {
	g.t.Helper()
	return g.checkpoint(engine.SaveSpec{Incremental: true})
}

func (g *pageGuest) clone(dir string) *pageGuest {
	g.t.Helper()
	s := g.spec
	s.Checkpoint = dir
	return g.start(s)
}

// move streams the guest to a receiver that has some bases of a checkpoint. It returns the new guest and the size of the stream.
func (g *pageGuest) move(dir string, names []string) (moved *pageGuest, size int) {
	g.t.Helper()
	s, stream := g.spec, new(bytes.Buffer)
	_, err := g.e.Save(testContext(g.t), s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Stream: stream, Omit: names})
	g.check(err)
	s.Stream, s.StreamShared, s.Hold, size = stream, map[string]string{}, true, stream.Len()
	for _, name := range names {
		s.StreamShared[name] = filepath.Join(dir, name)
	}
	moved = g.start(s)
	g.check(g.e.Thaw(testContext(g.t), moved.spec.ID))
	return moved, size
}

func (g *pageGuest) stop() { g.t.Helper(); g.check(g.e.Stop(testContext(g.t), g.spec.ID)) }

func (g *pageGuest) stats() engine.Stats {
	g.t.Helper()
	st, err := g.e.Stats(testContext(g.t), g.spec.ID)
	g.check(err)
	return st
}

func (g *pageGuest) guest() *guest {
	g.t.Helper()
	found, err := g.e.guests.Find(g.spec.ID)
	g.check(err)
	return found
}

// openBases returns the access mode of each base that the sentry has open.
func (g *pageGuest) openBases() (modes []os.FileMode) {
	fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", g.guest().proc.PID))
	for _, fd := range fds {
		if to, _ := os.Readlink(fd); strings.Contains(to, engine.SharedPrefix) {
			info, err := os.Lstat(fd)
			g.check(err)
			modes = append(modes, info.Mode()&0o600)
		}
	}
	return modes
}

// basesIn returns the disk usage of each base in a directory.
func basesIn(dir string) map[string]int64 {
	out := make(map[string]int64)
	for _, name := range (&guest{bundle: dir}).baseLinks() {
		var st unix.Stat_t
		_ = unix.Stat(filepath.Join(dir, name), &st)
		out[name] = st.Blocks * blockSize
	}
	return out
}

// TestGenerationsMatchAnUnsavedGuest changes memory at random, between random kinds of saves. Each checkpoint is deleted while it is mapped.
func TestGenerationsMatchAnUnsavedGuest(t *testing.T) {
	l, rng := newPageLab(t, newTestEnv(t)), seeded(t)
	model, g := l.boot(256, "pages map 24", "pages fork"), l.boot(256, "pages map 24", "pages fork")
	for _, kind := range rng.Perm(14) {
		change := fmt.Sprint("pages change ", rng.Uint32())
		model.want(change, "ok")
		g.want(change, "ok")
		source, want := g, model.ask("pages sum")
		dir := g.checkpoint(engine.SaveSpec{Incremental: kind != 0, Hold: kind%3 == 0})
		if n := len(basesIn(dir)); n > bases.MaxBases || (n == 0) != (kind == 0) {
			t.Fatalf("save %d has %d bases", kind, n)
		}
		l.check(l.e.Thaw(testContext(t), g.spec.ID))
		switch s := g.spec; {
		case kind == 1:
			g, _ = g.move(dir, nil)
		case kind%4 == 3:
			change = fmt.Sprint("pages change ", rng.Uint32())
			model.want(change, "ok")
			g.want(change, "ok")
			names := l.e.SharedFiles(g.spec.ID)
			g, _ = g.move(dir, names[:1+rng.IntN(len(names))])
			want = model.ask("pages sum")
		case kind%2 == 0:
			s.Checkpoint, s.CopyMemory = dir, kind == 2
			g = l.start(s)
		}
		l.check(os.RemoveAll(dir))
		if source != g {
			source.want("pages sum", want)
			source.want("pages rewrite", "ok")
			source.stop()
		}
		g.want("pages sum", want)
	}
}

func TestClonesShareMemory(t *testing.T) {
	const size = 96 << 20
	source := newPageLab(t, newTestEnv(t)).boot(160, "pages map 96")
	before, first := source.stats(), source.snapshot()
	clone := source.clone(first)
	for _, g := range []*pageGuest{source, clone} {
		if st := g.stats(); st.MappedBytes < size || st.MemoryBytes > before.MemoryBytes-size/2 {
			t.Errorf("got %+v, and %+v before the save; want the memory to be mapped", st, before)
		}
		if modes := g.openBases(); !slices.Equal(modes, []os.FileMode{0o400}) {
			t.Errorf("the sentry has its bases open with the modes %v; want one, read-only", modes)
		}
		if free, _ := strconv.Atoi(g.ask("pages free")); free < 32 || free > 64 {
			t.Errorf("sysinfo reports %d MiB of free memory, want a little less than 64", free)
		}
	}

	clone.want("pages change 1", "ok")
	second, added := clone.snapshot(), int64(0)
	for name, size := range basesIn(second) {
		added += size - basesIn(first)[name]
	}
	if added == 0 || added > size/4 {
		t.Errorf("the second checkpoint adds %d bytes of memory; want only the changes", added)
	}
	s := clone.spec
	s.Checkpoint, s.CopyMemory = second, true
	if stranger := clone.start(s); len(stranger.openBases()) > 0 || stranger.ask("pages sum") != clone.ask("pages sum") {
		t.Errorf("with CopyMemory, the guest has %d bases open, or other memory", len(stranger.openBases()))
	}

	clone.want("hog "+strconv.Itoa(size), "signal: killed") // mapped memory counts against the limit
	clone.want("pages rewrite", "ok")                       // but only once
	source.want("pages drop", "<nil>")
	source.want("alloc "+strconv.Itoa(size), "ok")
	for name := range basesIn(clone.snapshot()) {
		if basesIn(first)[name] > 0 {
			t.Errorf("a checkpoint retains %s, which its guest has overwritten", name)
		}
	}
}

func TestStreamOmitsSharedMemory(t *testing.T) {
	const size = 96 << 20
	source := newPageLab(t, newTestEnv(t)).boot(160, "pages map 96")
	first := source.snapshot()
	names := source.e.SharedFiles(source.spec.ID)
	source.want("pages change 1", "ok")
	source.snapshot() // the receiver lacks this base
	source.want("pages change 2", "ok")
	want := source.ask("pages sum")
	moved, sent := source.move(first, names)
	source.check(os.RemoveAll(first))
	if st := moved.stats(); sent > size/2 || st.MappedBytes < size/2 {
		t.Errorf("the stream has %d bytes, and the new guest maps %d of %d", sent, st.MappedBytes, size)
	}
	for _, g := range []*pageGuest{moved, source} { // a move can be canceled
		g.want("pages sum", want)
		g.clone(g.snapshot()).want("pages sum", want)
	}

	s, stream := source.spec, new(bytes.Buffer)
	_, err := source.e.Save(testContext(t), s.ID, engine.SaveSpec{Kind: engine.SaveMemory, Stream: stream, Omit: source.e.SharedFiles(s.ID)})
	source.check(err)
	source.stop()
	s.Stream = stream
	if err := source.e.Start(testContext(t), s); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("start without the omitted bases: got %v, want ErrInvalid", err)
	}
}

// TestProtectedPagesStayReadOnly covers both kinds of copy-on-write memory that a save leaves.
func TestProtectedPagesStayReadOnly(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 32")
	g.clone(g.snapshot()).want("pages protect", "0")
	g.checkpoint(engine.SaveSpec{})
	g.want("pages protect", "0")
}

func TestIncrementalSavesOfABusyGuest(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 16", "pages churn")
	for i := range 8 * *times {
		dir := g.snapshot()
		if i == 3 {
			g.stop()
			g = g.clone(dir)
		}
		g.check(os.RemoveAll(dir))
	}
	for range 2 { // a whole round after the last save
		last := g.ask("pages churned")
		await(t, "another round", func() bool { return g.ask("pages churned") != last })
	}
	if got := g.ask("pages churned"); !strings.HasSuffix(got, " false") {
		t.Errorf("rounds and damage: %s", got)
	}
}

// TestSparseMemory checks that the untouched pages between touched ones count neither against the limit nor as host mappings.
func TestSparseMemory(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages scatter 64")
	want, free := g.ask("pages sum 2"), g.ask("pages free")
	clone := g.clone(g.snapshot())
	before, _ := strconv.Atoi(free)
	if after, _ := strconv.Atoi(clone.ask("pages free")); after < before-8 || clone.stats().MappedBytes > 16<<20 {
		t.Errorf("%d MiB are free, and %d before the save; %+v", after, before, clone.stats())
	}
	clone.want("pages sum 2", want)
}

func TestLateAdoptIsRejected(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 24")
	dir, ctx := g.snapshot(), testContext(t)
	g.want("pages rewrite", "ok")
	g.check(g.e.freeze(ctx, g.guest()))
	late := &mapped.Offer{Table: bases.Table{Bases: g.guest().baseLinks()}, Token: 1}
	if err := g.e.offer(ctx, g.guest(), mapped.CallAdopt, dir, late); err == nil || !strings.Contains(err.Error(), "may have run") {
		t.Errorf("got %v, want a rejection", err)
	}
}

// TestIncrementalSaveOnAFullDisk also covers a checkpoint on another file system than the guest's directory.
func TestIncrementalSaveOnAFullDisk(t *testing.T) {
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 24")
	g.snapshot()
	g.want("pages change 1", "ok")
	want, small := g.ask("pages sum"), t.TempDir()
	g.check(unix.Mount("tmpfs", small, "tmpfs", 0, "size=12m"))
	t.Cleanup(func() { _ = unix.Unmount(small, unix.MNT_DETACH) })
	_, err := g.e.Save(testContext(t), g.spec.ID, engine.SaveSpec{Dir: small, Kind: engine.SaveMemory, Incremental: true, Hold: true})
	if !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, unix.ENOSPC) {
		t.Errorf("got %v, want a full disk", err)
	}
	g.want("pages sum", want)
	g.check(unix.Mount("tmpfs", small, "tmpfs", unix.MS_REMOUNT, "size=64m"))
	g.saves = small
	g.clone(g.snapshot()).want("pages sum", want)
	g.want("pages sum", want)
}

// XFS allocates ahead of a growing file, and retains those blocks in the holes that later writes skip.
func TestBasesAreSparseOnXFS(t *testing.T) {
	dir := filepath.Join(reflinkDisk(t, 1<<30), "checkpoint")
	g := newPageLab(t, newTestEnv(t)).boot(256, "pages map 16", "pages scatter 8")
	g.check(os.Mkdir(dir, 0o700))
	_, err := g.e.Save(testContext(t), g.spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Dir: dir, Incremental: true})
	g.check(err)
	raw, err := os.ReadFile(filepath.Join(dir, tableFile))
	var table bases.Table
	g.check(errors.Join(err, json.Unmarshal(raw, &table)))
	if used, data := basesIn(dir)[table.Bases[0]], bases.Bytes(table.Extents); used > data+1<<20 {
		t.Errorf("the base takes %d bytes for %d bytes of memory", used, data)
	}
}

func seeded(t *testing.T) *rand.Rand {
	t.Helper()
	seed := seedtest.Seed(t, "TEST_SEED")
	return rand.New(rand.NewPCG(seed, 0))
}
