package gvisor

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// peakBytes returns the most memory that the guest's sentry has had.
func (g *pageGuest) peakBytes() int64 {
	g.t.Helper()
	found, err := g.e.guests.Find(g.spec.ID)
	g.check(err)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", found.proc.PID))
	g.check(err)
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	var kib int64
	_, err = fmt.Sscan(rest, &kib)
	g.check(err)
	return kib << 10
}

func TestDeletedFileFitsItsReservation(t *testing.T) {
	const size = 64 << 20
	l := newPageLab(t, newTestEnv(t))
	s := l.spec(t, "serve", fmt.Sprintf(":%d", guestPort))
	s.Mounts = []engine.Mount{{Dir: t.TempDir(), Path: "/data"}}
	g := l.start(s)
	for _, command := range []string{fmt.Sprint("write /data/file ", size), "open /data/file", "rm /data/file"} {
		g.ask(command)
	}
	before, dir := g.peakBytes(), g.snapshot()
	m, err := readManifest(dir)
	g.check(err)
	reserved := (&startOp{from: m}).loadBytes()
	if save, restore := g.peakBytes()-before, g.clone(dir).peakBytes()-before; max(save, restore) > reserved+before || reserved > 7*size {
		t.Errorf("the save took %d MiB and the restore %d; %d are reserved", save>>20, restore>>20, reserved>>20)
	}
}
