package hosts_test

import (
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

func TestResize(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, harness.ContainerFlags()...)
	for _, engine := range []string{"gvisor", "container"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			s := newResized(t, d, engine)
			s.checkRefusals()
			s.checkGrowth()
			s.checkSnapshots()
		})
	}
}

// resized is a small sandbox with a file.
type resized struct {
	t          *testing.T
	d          *harness.Daemon
	id, engine string
}

func newResized(t *testing.T, d *harness.Daemon, engine string) *resized {
	t.Helper()
	s := &resized{t: t, d: d, engine: engine}
	s.id = s.cli("sandbox", "create", "--engine", engine, "--timeout", "1h", "--cpus", "1", "--memory", "256MiB", "--disk", "72MiB")
	s.cli("sandbox", "exec", s.id, "echo kept >note; sleep 9999 >/dev/null 2>&1 & echo $! >pid")
	s.cli("sandbox", "snapshot", s.id, "--files", "--name", "files-"+engine)
	if engine == "gvisor" {
		s.cli("sandbox", "snapshot", s.id, "--name", "memory")
	}
	return s
}

func (s *resized) cli(args ...string) string {
	s.t.Helper()
	out, code := s.d.CLI(s.t.Context(), args...)
	if code != 0 {
		s.t.Fatalf("cloister %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}
	return strings.TrimSpace(out)
}

func (s *resized) get() client.Sandbox {
	s.t.Helper()
	b, err := s.d.Client().GetSandbox(s.t.Context(), s.id)
	if err != nil {
		s.t.Fatal(err)
	}
	return b
}

// checkRefusals shows that a rejected size costs no process.
func (s *resized) checkRefusals() {
	api := s.d.Client()
	if _, err := api.UpdateProject(s.t.Context(), "default", client.UpdateProjectRequest{Quota: client.QuotaUpdate{MilliCPU: new(int64(16_000))}}); err != nil {
		s.t.Fatal(err)
	}
	for want, size := range map[string]client.Resources{
		"cannot shrink": {DiskBytes: 64 << 20}, "at least": {MemoryBytes: -1}, "lacks capacity": {MemoryBytes: 1 << 50}, "quota": {MilliCPU: 17_000}, "no resources": {},
	} {
		if _, err := api.ResizeSandbox(s.t.Context(), s.id, size); err == nil || !strings.Contains(err.Error(), want) {
			s.t.Errorf("%+v: got %v, want %q", size, err, want)
		}
	}
	s.cli("sandbox", "exec", s.id, "kill -0 $(cat pid)")
}

// checkGrowth resizes a sandbox whose disk is full, first running and then paused.
func (s *resized) checkGrowth() {
	s.cli("sandbox", "exec", s.id, "! head -c 80M /dev/zero >full")
	before := s.get()
	s.cli("sandbox", "restart", s.id, "--disk", "20GiB")
	if after := s.get(); after.State != "running" || after.EndAt.Sub(before.EndAt).Abs() > 10*time.Minute {
		s.t.Errorf("it is %s until %v, and ran until %v before", after.State, after.EndAt, before.EndAt)
	}
	s.cli("sandbox", "exec", s.id, "head -c 80M /dev/zero >more && rm full more")

	kind := map[bool]string{true: "files", false: "memory"}[s.engine == "container"]
	if _, err := s.d.Client().PauseSandbox(s.t.Context(), s.id, kind); err != nil {
		s.t.Fatal(err)
	}
	s.cli("sandbox", "restart", s.id, "--cpus", "2", "--memory", "640MiB")
	if b := s.get(); b.PausedKind != kind || b.Resources != (client.Resources{MilliCPU: 2000, MemoryBytes: 640 << 20, DiskBytes: 20 << 30}) {
		s.t.Errorf("it is %s with %q and %+v", b.State, b.PausedKind, b.Resources)
	}
	s.cli("sandbox", "resume", s.id)
	if got := s.cli("sandbox", "exec", s.id, "head -c 280M /dev/zero | tail >/dev/null && cat note"); got != "kept" { // tail buffers the whole line
		s.t.Errorf("its file has %q", got)
	}
}

// checkSnapshots rolls back to snapshots of the old size.
func (s *resized) checkSnapshots() {
	if s.engine == "gvisor" {
		if _, err := s.d.Client().RollbackSandbox(s.t.Context(), s.id, client.RollbackSandboxRequest{Snapshot: "memory"}); !client.IsConflict(err) {
			s.t.Errorf("a rollback to memory of another size: got %v, want a conflict", err)
		}
	}
	s.cli("sandbox", "exec", s.id, "rm note")
	s.cli("sandbox", "rollback", s.id, "files-"+s.engine)
	s.cli("sandbox", "exec", s.id, "cat note && head -c 80M /dev/zero >more")
}
