package gvisor

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestTraceOutlivesItsGuest ends a sentry that has printed a long trace.
func TestTraceOutlivesItsGuest(t *testing.T) {
	p := newTestEnv(t)
	e, s := p.open(t), p.spec(t, "sleep")
	if err := e.Start(testContext(t), s); err != nil {
		t.Fatal(err)
	}
	trace := "panic: bug\n\n" + strings.Repeat("goroutine 1 [running]:\n", maxTraceBytes/10)
	if err := os.WriteFile(filepath.Join(e.bundle(s.ID), panicFile), []byte(trace), fileMode); err != nil {
		t.Fatal(err)
	}
	g, err := e.guests.Find(s.ID)
	if err == nil {
		err = unix.Kill(g.pid(), unix.SIGKILL)
	}
	if err != nil {
		t.Fatal(err)
	}
	exit, err := e.Wait(testContext(t), s.ID)
	if err == nil {
		err = e.Stop(testContext(t), s.ID)
	}
	path, ok := strings.CutPrefix(exit.Reason, "the sentry failed: panic: bug; its node has the trace in ")
	if err != nil || !ok || !exit.Crashed {
		t.Fatalf("got %+v, %v", exit, err)
	}
	if got, err := os.ReadFile(path); string(got) != trace[:maxTraceBytes] {
		t.Errorf("retained %d bytes, %v; want the first %d", len(got), err, maxTraceBytes)
	}
	if guests, err := e.List(testContext(t)); len(guests) != 0 || err != nil {
		t.Errorf("got the guests %v, %v", guests, err)
	}
}

func TestOnlyTheLastTracesAreRetained(t *testing.T) {
	const extra = 3
	dir := t.TempDir()
	for i := range maxCrashes + extra {
		if _, err := retainTrace(dir, types.SandboxID(fmt.Sprintf("id%03d", i)), nil); err != nil {
			t.Fatal(err)
		}
	}
	files, err := os.ReadDir(dir)
	if err != nil || len(files) != maxCrashes || !strings.HasSuffix(files[0].Name(), fmt.Sprintf("id%03d.log", extra)) {
		t.Errorf("got %v, %v", files, err)
	}
}
