package gvisor

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// manyFiles is for runs at real size, such as go test ./internal/engine/gvisor -run ManyFilesSurvive -v -files 300000.
var manyFiles = flag.Int("files", 0, "run the tests with many files in a guest of 512 MiB that has this many")

// manyFilesGuest is a guest with so many files that saving it takes more memory than its cgroup allows.
type manyFilesGuest struct {
	testEnv

	e     *Engine
	spec  engine.Spec
	wire  wire
	limit int64  // of its cgroup
	last  string // the path of its last file
}

// newManyFilesGuest creates files of a kind: "regular", or "fifo" for files that are never packed.
func newManyFilesGuest(t *testing.T, kind string) manyFilesGuest {
	t.Helper()
	c := manyFilesGuest{testEnv: newTestEnv(t), wire: newWire(t)}
	files, memory := *manyFiles, int64(512<<20)
	if files == 0 {
		files, memory, c.sentryBytes = 32000, 56<<20, 40<<20
	}
	c.e, c.spec = c.open(t), c.testEnv.spec(t, "serve", ":"+strconv.Itoa(guestPort))
	c.spec.NetNS, c.spec.Limits.MemoryBytes = c.wire.path, memory
	if err := c.e.Start(testContext(t), c.spec); err != nil {
		t.Fatal(err)
	}
	c.limit = c.e.cgroups.Limit(c.spec.ID)
	for made := 0; made < files; made += 15000 { // each command has a timeout
		n := min(15000, files-made)
		if got := c.wire.ask(t, fmt.Sprintf("files /n%d %d %s", made, n, kind)); got != fmt.Sprint(n, " ok") {
			t.Fatalf("create files after %d: %s", made, got)
		}
		c.last = fmt.Sprintf("/n%d/%d/last.js", made, (n-1)/1000)
	}
	c.wire.ask(t, "put "+c.last+" work")
	c.wire.ask(t, "idle")
	return c
}

// wantIntact checks that a guest has its files, can start a process, has lost none, and gets its limit back.
func (c manyFilesGuest) wantIntact(t *testing.T, e *Engine, id types.SandboxID, w wire) {
	t.Helper()
	// The guest is stopped until an abandoned save ends. In an emulated VM, that can take longer than the timeout of a request.
	for end := time.Now().Add(3 * time.Minute); e.cgroups.LimitLifted(id) && time.Now().Before(end); {
		<-time.After(10 * time.Millisecond)
	}
	if got := w.ask(t, "spawn"); got != "<nil>" {
		t.Errorf("start a process: %s", got)
	}
	if got := w.ask(t, "cat "+c.last); got != "work" {
		t.Errorf("the last file contains %q", got)
	}
	await(t, "the memory limit", func() bool {
		return !e.cgroups.LimitLifted(id) && e.cgroups.Limit(id) == c.limit
	})
	if log := w.ask(t, "dmesg"); strings.Contains(log, "Out of memory") {
		t.Errorf("a process was killed: %s", log)
	}
}

func TestManyFilesSurviveSaves(t *testing.T) {
	c := newManyFilesGuest(t, "regular")
	for i, kind := range []engine.SaveKind{engine.SaveMemory, engine.SaveFiles, engine.SaveLayer} {
		begin := time.Now()
		dir, saved := c.save(t, c.e, c.spec.ID, engine.SaveSpec{Kind: kind})
		t.Logf("%s: saved %d MiB in %v", kind, saved.Bytes>>20, time.Since(begin))
		c.wantIntact(t, c.e, c.spec.ID, c.wire)
		if kind == engine.SaveLayer {
			continue
		}
		begin = time.Now()
		s, w := c.startRestored(t, c.e, c.spec, dir, 1+i)
		t.Logf("%s: restored in %v", kind, time.Since(begin))
		c.wantIntact(t, c.e, s.ID, w)
		if err := c.e.Stop(testContext(t), s.ID); err != nil {
			t.Fatal(err)
		}
	}

	r, w := io.Pipe()
	ctx, saved := testContext(t), make(chan error, 1)
	go func() {
		_, err := c.e.Save(ctx, c.spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Stream: w, Hold: true})
		_ = w.CloseWithError(err)
		saved <- err
	}()
	to := c.spec
	to.Stream = r
	moved, target := c.startRestored(t, c.e, to, "", 3)
	if err := <-saved; err != nil {
		t.Fatalf("stream: %v", err)
	}
	c.wantIntact(t, c.e, moved.ID, target)
}

func TestManyFilesSurviveFailedSaves(t *testing.T) {
	c := newManyFilesGuest(t, "fifo")
	id, groups := c.spec.ID, c.e.cgroups
	spec := func() engine.SaveSpec { return engine.SaveSpec{Kind: engine.SaveMemory, Dir: t.TempDir()} }

	t.Log("the node lacks the memory")
	total, cached := groups.Charged("")
	if err := groups.SetLimit("", total-cached+32<<20); err != nil {
		t.Fatal(err)
	}
	if _, err := c.e.Save(testContext(t), id, spec()); !errors.Is(err, errdefs.ErrUnavailable) || !strings.Contains(err.Error(), "node's memory") {
		t.Errorf("got %v, want the save to be rejected", err)
	}
	if err := groups.LiftLimit(""); err != nil {
		t.Fatal(err)
	}
	c.wantIntact(t, c.e, id, c.wire)

	t.Log("the caller gives up")
	before := groups.AnonBytes(id)
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	done, first := make(chan error, 1), spec()
	go func() {
		_, err := c.e.Save(ctx, id, first)
		done <- err
	}()
	await(t, "the save", func() bool { return groups.AnonBytes(id) > before+8<<20 || len(done) > 0 })
	cancel()
	<-done
	c.wantIntact(t, c.e, id, c.wire)

	t.Log("the daemon dies")
	before, second := groups.AnonBytes(id), spec()
	runHelperUntil(t, c.testEnv, helperRequest{ID: id, Save: &second}, func() bool { return groups.AnonBytes(id) > before+8<<20 })
	next := c.open(t)
	if _, err := next.List(testContext(t)); err != nil {
		t.Fatal(err)
	}
	c.wantIntact(t, next, id, c.wire)
}

func TestReservationsWaitForEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h headroom
		available := func() int64 { return 100 }
		release, err := h.reserve(t.Context(), 60, available)
		if err != nil {
			t.Fatal(err)
		}
		begin := time.Now()
		time.AfterFunc(time.Minute, release)
		if release, err = h.reserve(t.Context(), 60, available); err != nil || time.Since(begin) < time.Minute {
			t.Fatalf("got %v after %v, want to wait for the first reservation", err, time.Since(begin))
		}
		release()
		if _, err := h.reserve(t.Context(), 101, available); !errors.Is(err, errdefs.ErrUnavailable) {
			t.Errorf("got %v, want ErrUnavailable", err)
		}
	})
}

// runHelperUntil runs a helper process, and kills it as soon as done reports true.
func runHelperUntil(t *testing.T, p testEnv, h helperRequest, done func() bool) {
	t.Helper()
	h.Config = p.config(t)
	in, err := json.Marshal(h)
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("/proc/self/exe", helperArg)
	cmd.Stdin = bytes.NewReader(in)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}()
	await(t, "the helper", done)
}
