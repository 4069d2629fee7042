package gvisor

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
)

// watching starts a guest that watches a shared directory with the given files at /app.
func watching(t *testing.T, files ...string) (g *pageGuest, dir string) {
	t.Helper()
	l, dir := newPageLab(t, newTestEnv(t)), t.TempDir()
	for _, name := range files {
		l.check(putOutside(filepath.Join(dir, name)))
	}
	s := l.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.Mounts = []engine.Mount{{Dir: dir, Path: "/app", Shared: true}}
	g = l.start(s)
	g.want("watch /app", "<nil>")
	return g, dir
}

func putOutside(path string) error {
	return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(path), 0o644))
}

// awaitEvents returns the guest's events, once they include the wanted ones.
func (g *pageGuest) awaitEvents(want ...string) (got []string) {
	g.t.Helper()
	defer func() {
		if g.t.Failed() {
			g.t.Logf("got the events %.2000s", fmt.Sprint(got))
		}
	}()
	await(g.t, fmt.Sprint("the events ", want), func() bool {
		got = append(got, strings.Fields(g.ask("events"))[1:]...)
		return !slices.ContainsFunc(want, func(e string) bool { return !slices.Contains(got, e) })
	})
	return got
}

func TestWatchedDirectoryRemovedBeforeSave(t *testing.T) {
	g, dir := watching(t, "dist/main.js")
	g.check(os.RemoveAll(dir + "/dist"))
	g.ask("ls /app/dist")
	for _, one := range []*pageGuest{g, g.clone(g.snapshot())} {
		one.awaitEvents("deleted:/app/dist", "ended:/app/dist", "ended:/app/dist/main.js")
	}
}

func TestWatchedFilesChangedWhilePaused(t *testing.T) {
	g, dir := watching(t, "old.js", "src/edited.js", "src/same.js")
	g.want("put /app/src/same.js before", "<nil>")
	g.awaitEvents("written:/app/src/same.js")
	saved := g.snapshot()
	g.check(errors.Join(os.Remove(dir+"/old.js"), os.WriteFile(dir+"/src/edited.js", nil, 0)))
	g = g.clone(saved)
	got := g.awaitEvents("delete:/app:old.js", "deleted:/app/old.js", "ended:/app/old.js", "modify:/app/src/edited.js", "modify:/app/src:edited.js")
	if slices.Contains(got, "written:/app/src/same.js") {
		t.Errorf("events for an unchanged file: %s", got)
	}
	g.want("put /app/src/same.js own", "<nil>")
	g.check(putOutside(dir + "/src/new.js"))
	g.awaitEvents("modify:/app/src/same.js", "create:/app/src:new.js")
}

// TestDirectoryWatchReportsEditsDuringAPause creates the files after the watches, so that they have none of their own.
func TestDirectoryWatchReportsEditsDuringAPause(t *testing.T) {
	g, dir := watching(t, "src/watched.js")
	for name, age := range map[string]time.Duration{"edited.js": time.Hour, "same.js": time.Hour, "future.js": -time.Hour} {
		path := dir + "/src/" + name
		g.check(errors.Join(putOutside(path), os.Chtimes(path, time.Time{}, time.Now().Add(-age))))
	}
	g.check(os.Mkdir(dir+"/before", 0o755))
	g.awaitEvents("create:/app:before")
	times := g.ask("changed /app/src")
	saved := g.snapshot()
	g.want("changed /app/src", times)
	g.check(errors.Join(os.WriteFile(dir+"/src/edited.js", nil, 0), os.WriteFile(dir+"/src/watched.js", nil, 0)))
	g = g.clone(saved)
	g.want("changed /app/src", times)
	g.check(os.Mkdir(dir+"/after", 0o755))
	got := slices.DeleteFunc(g.awaitEvents("create:/app:after"), func(e string) bool { return !strings.HasPrefix(e, "written:/app/src:") })
	if slices.Sort(got); !slices.Equal(got, []string{"written:/app/src:edited.js", "written:/app/src:watched.js"}) {
		t.Errorf("got %s, want one event for each edited file", got)
	}
}

func TestManyEditsDuringAPauseOverflow(t *testing.T) {
	g, dir := watching(t)
	saved := g.snapshot()
	for i := range 400 {
		g.check(putOutside(fmt.Sprintf("%s/%0200d", dir, i)))
	}
	g.clone(saved).awaitEvents("overflow")
}

// TestEmptyDirectoryRemovedFromOutside watches a directory whose parent has no watch, before and after a save and a restore.
func TestEmptyDirectoryRemovedFromOutside(t *testing.T) {
	g, dir := watching(t)
	names := []string{"/a/first", "/a/second", "/b/third"}
	for _, name := range names {
		g.check(os.MkdirAll(dir+name, 0o755))
		g.want("watch /app"+name, "<nil>")
	}
	remove := func(name string) {
		g.check(os.Remove(dir + name))
		g.awaitEvents("deleted:/app"+name, "ended:/app"+name)
	}
	remove(names[0])
	saved := g.snapshot()
	remove(names[1])
	g.stop()
	g = g.clone(saved)
	remove(names[2])
}

// TestSocketsDoNotPinTheirDirectories changes directories that look empty from outside: sockets and FIFOs exist only in the sentry.
func TestSocketsDoNotPinTheirDirectories(t *testing.T) {
	dirs := []string{"", "/stays/deep", "/removed/deep", "/replaced", "/taken"}
	g, dir := watching(t)
	for _, name := range dirs {
		g.check(os.MkdirAll(dir+name, 0o755))
		g.want("listen /app"+name+"/socket", "<nil>")
		g.want("fifo /app"+name+"/fifo", "<nil>")
	}
	saved := g.snapshot()
	g.check(errors.Join(os.RemoveAll(dir+"/removed"), os.Remove(dir+"/replaced"), putOutside(dir+"/replaced"), putOutside(dir+"/taken/socket")))
	for range 2 {
		g = g.clone(saved)
		g.want("ls /app", "fifo replaced socket stays taken")
		g.want("ls /app/stays/deep", "fifo socket")
		g.want("ls /app/taken", "fifo socket")
		g.want("cat /app/taken/socket", dir+"/taken/socket")
		for _, name := range dirs[:2] {
			g.want("call /app"+name+"/socket", "/app"+name+"/socket")
		}
		saved = g.snapshot()
	}
	g.want("rm /app/stays/deep/socket", "<nil>")
	g.want("rm /app/stays/deep/fifo", "<nil>")
	g.want("rm /app/stays/deep", "<nil>")
	g.clone(g.snapshot()).want("ls /app/stays", "")
}

func TestWatcherSeesOutsideChanges(t *testing.T) {
	g, dir := watching(t, "a.js", "b.js", "src/c.js")
	g.check(putOutside(dir + "/a.js"))
	g.awaitEvents("modify:/app:a.js", "modify:/app/a.js", "written:/app:a.js")
	g.snapshot()
	g.check(errors.Join(putOutside(dir+"/b.tmp"), os.Rename(dir+"/b.tmp", dir+"/b.js")))
	g.awaitEvents("create:/app:b.tmp", "from:/app:b.tmp", "to:/app:b.js", "deleted:/app/b.js", "ended:/app/b.js")
	g.check(os.Rename(dir+"/src", dir+"/lib"))
	g.awaitEvents("moved:/app/src")
	g.check(os.Chmod(dir+"/lib/c.js", 0o600))
	g.awaitEvents("attrib:/app/src:c.js")
	g.check(os.RemoveAll(dir + "/lib"))
	g.awaitEvents("delete:/app:lib", "deleted:/app/src", "ended:/app/src")
}

// TestOwnChangesAreReportedOnce tolerates a few repetitions, which a stalled sentry causes.
func TestOwnChangesAreReportedOnce(t *testing.T) {
	const rounds, perRound = 20, 6
	g, dir := watching(t)
	for i := range rounds {
		for _, command := range []string{"put /app/f%d text", "chmod 420 /app/f%d", "rm /app/f%d", "mkdir /app/d%d"} {
			g.want(fmt.Sprintf(command, i), "<nil>")
		}
	}
	g.check(os.Mkdir(dir+"/last", 0o755))
	if got := g.awaitEvents("create:/app:last"); len(got) <= rounds*perRound || len(got) >= rounds*(perRound+1) {
		t.Errorf("got %d events, want %d: %s", len(got), rounds*perRound+1, got)
	}
}

func TestUnreadOutsideEventsAreLimited(t *testing.T) {
	const changes = 20_000
	g, dir := watching(t, "0", "1")
	for i := range changes {
		g.check(os.Chmod(fmt.Sprint(dir, "/", i%2), 0o600))
	}
	g.snapshot() // delivers what is pending
	if got := g.awaitEvents("overflow"); len(got) > changes {
		t.Errorf("%d events were queued", len(got))
	}
	g.check(os.Mkdir(dir+"/last", 0o755))
	g.awaitEvents("create:/app:last")
}

func randomName(rng *rand.Rand) (name string) {
	for range 1 + rng.IntN(3) {
		name = filepath.Join("/", name, string(rune('a'+rng.IntN(3))))
	}
	return name
}

// changeTree tries random changes. Those that do not suit the tree fail.
func changeTree(rng *rand.Rand, dir string) {
	for range 12 {
		path, other := dir+randomName(rng), dir+randomName(rng)
		if rng.IntN(3) == 0 {
			_ = os.RemoveAll(path)
		}
		switch rng.IntN(10) {
		case 0:
			_ = os.Rename(other, path)
		case 1:
			_ = os.Symlink(filepath.Base(other), path)
		case 2:
			_ = os.Link(other, path)
		case 3:
			_ = os.Chmod(path, fs.FileMode(rng.IntN(2)*0o755))
		case 4, 5:
			_ = os.MkdirAll(path, 0o755)
		case 6:
			_ = errors.Join(putOutside(dir+"/new"), os.Rename(dir+"/new", path))
		default:
			_ = putOutside(path)
		}
	}
}

// TestOutsideChangesBetweenSaves changes a tree that a guest watches and has cached, before, during and after each save.
func TestOutsideChangesBetweenSaves(t *testing.T) {
	rng := seeded(t)
	g, dir := watching(t, "a/a/a", "a/b", "b/c/a", "c", "stays/file")
	for round := range 12 * *times {
		g.want("watch /app", "<nil>")
		changeTree(rng, dir)
		for range 8 {
			g.ask([]string{"sum", "owner", "watch", "rm", "listen"}[rng.IntN(5)] + " /app" + randomName(rng))
		}
		old, changed := g, make(chan struct{})
		go func() { changeTree(rng, dir); close(changed) }()
		if round%4 == 3 {
			g, _ = g.move("", nil)
			<-changed
		} else {
			saved := g.checkpoint(engine.SaveSpec{Hold: round%2 == 0})
			<-changed
			changeTree(rng, dir)
			g = g.clone(saved)
		}
		if round%4 == 1 { // the original of a fork continues
			g, old = old, g
		}
		old.stop()
		name := strconv.Itoa(round)
		g.check(putOutside(dir + "/stays/" + name))
		g.want("cat /app/stays/"+name, dir+"/stays/"+name)
		g.awaitEvents("create:/app/stays:" + name)
	}
}
