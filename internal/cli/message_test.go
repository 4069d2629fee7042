package cli

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// newStubWorld returns a world whose API responds with the JSON that respond returns for a path, or with 404 for "".
func newStubWorld(t *testing.T, respond func(path string) string) *world {
	t.Helper()
	api := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body := respond(r.URL.Path)
		if body == "" {
			http.NotFound(w, r)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(api.Close)
	return &world{t: t, in: strings.NewReader(""), env: []string{"E2B_API_URL=" + api.URL, "E2B_API_KEY=key", "CLOISTER_DATA_DIR=" + t.TempDir()}}
}

func TestPublicCertificateIsShown(t *testing.T) {
	for _, tc := range []struct{ public, list, status string }{
		{`"expires_at": "2100-01-02T03:04:05Z"`, "2100-01-02 03:04:05", "*.example.org expires in"},
		{`"expires_at": "2001-01-02T03:04:05Z", "warning": "has expired; the CA is down"`, "has expired; the CA is down", "*.example.org has expired; the CA is down"},
		{`"warning": "has not been issued yet"`, "-  ", "*.example.org has not been issued yet"},
	} {
		w := newStubWorld(t, func(path string) string {
			return map[string]string{"/v1/status": "{}", "/v1/certificates": `{"public": {"source": "acme", "name": "*.example.org", ` + tc.public + "}}"}[path]
		})
		if out := w.must("cert", "ls"); !strings.Contains(out, "*.example.org") || !strings.Contains(out, tc.list) {
			t.Errorf("cert ls lacks %q:\n%s", tc.list, out)
		}
		if out := w.must("status"); !strings.Contains(out, tc.status) {
			t.Errorf("status lacks %q:\n%s", tc.status, out)
		}
	}
}

func TestDrainCountsVolumesAndVMs(t *testing.T) {
	w := newStubWorld(t, func(path string) string {
		return map[string]string{"/v1/nodes/a/drain": `{"name": "a", "drain": {"done_at": "2001-01-02T03:04:05Z", "moved_volumes": 2, "moved_vms": 1}}`}[path]
	})
	if out, want := w.must("node", "drain", "a"), "node a drained: 2 volumes moved, 1 VM moved\n"; out != want {
		t.Errorf("got %q, want %q", out, want)
	}
}

// TestVMWaitAfterHostBoot waits for a VM that its node has not started again yet.
func TestVMWaitAfterHostBoot(t *testing.T) {
	var polls atomic.Int32
	w := newStubWorld(t, func(path string) string {
		switch {
		case path == "/v1/vms/off":
			return `{"name": "off", "state": "stopped", "reason": "the guest shut down"}`
		case polls.Add(1) <= 2:
			return `{"name": "web", "state": "stopped", "cause": "shutdown", "interrupted": true, "reason": "its host is shutting down or being evacuated, so it was shut down"}`
		}
		return `{"name": "web", "state": "running", "readiness": "ready"}`
	})
	if r := w.do("vm", "wait", "web"); r.code != 0 {
		t.Errorf("%+v", r)
	}
	if r := w.do("vm", "wait", "off"); r.code == 0 || !strings.Contains(r.err, "the guest shut down") {
		t.Errorf("%+v", r)
	}
}

type writerFunc func(p []byte)

func (f writerFunc) Write(p []byte) (int, error) { f(p); return len(p), nil }

func TestWorkshopTransfersExplainTheirWait(t *testing.T) {
	file := filepath.Join(t.TempDir(), "task")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"workshop", "hand-out", "lab", file}, {"workshop", "collect", "lab", ".", "--to", "-"}} {
		explained := make(chan struct{})
		done := sync.OnceFunc(func() { close(explained) })
		w := newStubWorld(t, func(string) string {
			select {
			case <-explained:
			case <-time.After(20 * time.Second):
				t.Errorf("%s waits without output", args[1])
			}
			return "[]"
		})
		stderr := writerFunc(func(p []byte) {
			if strings.Contains(string(p), "booting") {
				done()
			}
		})
		if code := run(t.Context(), &command.App{In: w.in, Out: io.Discard, Err: stderr, Environ: w.env, Args: args}); code != 0 {
			t.Errorf("%s: exit code %d", args[1], code)
		}
	}
}

func TestVolumesOnAMissingNodeGetAWarning(t *testing.T) {
	w := newStubWorld(t, func(path string) string {
		return map[string]string{
			"/v1/nodes":           `[{"id": "a", "name": "one", "state": "ready"}, {"id": "b", "name": "two", "state": "down"}]`,
			"/v1/storage-classes": `[{"name": "disk", "driver": "local"}, {"name": "share", "driver": "nfs"}]`,
			"/v1/volumes/gone":    `{"name": "gone", "class": "disk", "node_id": "c"}`,
			"/v1/volumes": `[{"name": "fine", "class": "disk", "node_id": "a"}, {"name": "away", "class": "disk", "node_id": "b"},
				{"name": "gone", "class": "disk", "node_id": "c"}, {"name": "remote", "class": "share", "node_id": "c"}]`,
		}[path]
	})
	const away, gone = "warning: volume away: its files are on node two, which is down\n", "warning: volume gone: its files are on node c, which was removed\n"
	for args, want := range map[string]string{"volume ls": away + gone, "volume show gone": gone} {
		if r := w.do(strings.Fields(args)...); r.code != 0 || r.err != want {
			t.Errorf("%s: %+v", args, r)
		}
	}
}
