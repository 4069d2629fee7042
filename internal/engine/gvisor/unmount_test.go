package gvisor

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
)

func TestUnmountReleasesTheDirectory(t *testing.T) {
	g, dir := watching(t, "src/a.js")
	other := engine.Mount{Dir: t.TempDir(), Path: "/other"}
	g.check(g.e.Mount(testContext(t), g.spec.ID, other))
	g.spec.Mounts = append(g.spec.Mounts, other)
	g = g.clone(g.snapshot()) // one server has both directories
	for _, command := range []string{"mapwrite /app/mapped 8192", "link /app/mapped /app/link", "cd /app/src", "lock flock /other/file"} {
		g.want(command, "<nil>")
	}
	for path, want := range map[string]string{"/app": "(guest) has its working directory", "/other": "(guest) has a file open"} {
		if err := g.e.Unmount(testContext(t), g.spec.ID, path); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), want) {
			t.Fatalf("%s: got %v, want a conflict because %s", path, err, want)
		}
	}
	g.want("cat /app/src/a.js", dir+"/src/a.js")
	g.want("cd /", "<nil>")
	g.want("bind /app/src /srv/d", "<nil>")
	if err := g.e.Unmount(testContext(t), g.spec.ID, "/app"); !errors.Is(err, errdefs.ErrConflict) {
		t.Fatalf("with a second mount: got %v, want a conflict", err)
	}
	g.want("umount /srv/d", "<nil>")
	g.check(g.e.Unmount(testContext(t), g.spec.ID, "/app"))
	g.awaitEvents("unmount:/app/src", "ended:/app/src", "ended:/app")
	table, err := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", recordedServers(g.guest().bundle)[0]))
	if g.check(err); strings.Contains(string(table), " /0 ") || !strings.Contains(string(table), " /1 ") {
		t.Errorf("the server's mounts:\n%s", table)
	}
	g.spec.Mounts = g.spec.Mounts[1:]
	g = g.clone(g.snapshot())
	g.want("ls /other", "file")
	g.want("ls /app/src", "open /app/src: no such file or directory")
}

func TestGuestUnmountsWatchedDirectory(t *testing.T) {
	g, dir := watching(t, "src/a.js", "gone/b.js")
	g.want("cat /app/src/a.js", dir+"/src/a.js")
	g.check(os.Rename(dir+"/gone", dir+"/moved"))
	g.awaitEvents("moved:/app/gone")
	g.want("umount /app", "<nil>")
	g.clone(g.snapshot()).awaitEvents("unmount:/app/src/a.js", "ended:/app/gone")
}
