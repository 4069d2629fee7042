package agent

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/fake"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/image/tree"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// Limits that package builder enforces.
const (
	maxBuilds       = 64
	maxBuildEntries = 5000
	maxCommandBytes = 128 << 10
	readyDefault    = 20 * time.Second
	layersDir       = "layers"
	certificateDir  = "/usr/local/share/ca-certificates"
	trustCommand    = `export PATH="/usr/sbin:/usr/bin:/sbin:/bin:$PATH"; ! command -v update-ca-certificates >/dev/null || update-ca-certificates`
)

// fakeComposer composes images by name only. Layers and steps use a real store.
type fakeComposer struct {
	store    *image.Store
	composed []string // base and layers of each
	pushed   []image.PushRequest
	slowPush bool // a push lasts until it is canceled
}

func (f *fakeImages) layers(tb testing.TB) *fakeImages {
	tb.Helper()
	var err error
	if f.store, err = image.New(image.Config{Dir: tb.TempDir()}); err != nil {
		tb.Fatal(err)
	}
	return f
}

func (f *fakeImages) Get(_ context.Context, digest string) (store.Image, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	im, ok := f.have[digest]
	if !ok {
		return im, errdefs.NotFoundf("image %s is not in the cache", digest)
	}
	return im, nil
}

func (f *fakeImages) Compose(_ context.Context, base string, layers []string, _ func(image.Progress)) (store.Image, error) {
	name := base + " " + strings.Join(layers, " ")
	f.mu.Lock()
	f.composed = append(f.composed, name)
	f.mu.Unlock()
	return f.add(name), nil
}

func (f *fakeImages) ComposeFinal(ctx context.Context, base string, layers []string, _ image.Result, report func(image.Progress)) (store.Image, error) {
	if len(layers) == 0 {
		return f.Get(ctx, base)
	}
	return f.Compose(ctx, base, layers, report)
}

func (f *fakeImages) InspectLayers(ctx context.Context, layers []string, read func(*tree.Tree) error) error {
	return f.store.InspectLayers(ctx, layers, read)
}

func (f *fakeImages) NewRecorder() *image.Recorder { return f.store.NewRecorder() }

func (f *fakeImages) StepLayer(key string) (string, bool) { return f.store.StepLayer(key) }

func (f *fakeImages) PutStep(key, layer string) error { return f.store.PutStep(key, layer) }

func (f *fakeImages) Prune(ctx context.Context, inUse []string) error {
	if f.store == nil {
		return nil
	}
	return f.store.Prune(ctx, inUse)
}

func (f *fakeImages) Push(ctx context.Context, r image.PushRequest, _ func(image.Progress)) error {
	if f.slowPush {
		<-ctx.Done()
	}
	if err := diskclaim.From(ctx).Use(mib); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.pushed = append(f.pushed, r)
	return nil
}

// headersOf returns the headers of the guest agent's response.
func headersOf(r *http.Request, status int) http.Header {
	if status >= http.StatusBadRequest {
		return http.Header{"Content-Type": {"application/json"}}
	}
	return http.Header{"Content-Type": r.Header["Content-Type"]}
}

// buildCommand is a command that a build ran in its sandbox.
type buildCommand struct {
	ID   types.SandboxID
	User string
	Cfg  *process.ProcessConfig
}

// result is the outcome of a command.
type result struct {
	stdout, stderr string
	code           int32
	wait           <-chan struct{} // the command runs until it is closed
	mute, twice    bool            // the agent never reports that the command has started, or reports it twice
}

// fakeBuildGuest fakes the guest agents of build sandboxes and records their requests.
type fakeBuildGuest struct {
	m     *testHost
	do    func(c buildCommand) result
	noSh  bool     // there is no bash
	certs []string // in certificateDir
	// refuse, if set, is the error for every command.
	refuse string
	mu     sync.Mutex
	asked  []string
	// doing is held while do is called, because the start and ready commands run concurrently.
	doing sync.Mutex
}

// newFakeBuildGuest sets up a host for builds with steps.
func newFakeBuildGuest(m *testHost) *fakeBuildGuest {
	m.images.layers(m.t)
	m.cfg.FilesDir = filepath.Join(m.dir, "files")
	s := &fakeBuildGuest{m: m, do: func(buildCommand) result { return result{} }}
	m.onGuest(s.answer)
	m.stream = s.stream
	return s
}

func (s *fakeBuildGuest) note(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.asked = append(s.asked, fmt.Sprintf(format, args...))
}

// took returns the requests since the last call.
func (s *fakeBuildGuest) took() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := s.asked
	s.asked = nil
	return out
}

// answer handles a request. The host's mutex is held.
func (s *fakeBuildGuest) answer(id types.SandboxID, r *http.Request) (int, string) {
	body, _ := io.ReadAll(r.Body)
	user, _, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if raw, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(r.Header.Get("Authorization"), user+" ")); err == nil {
		user = strings.TrimSuffix(string(raw), ":")
	}
	switch r.URL.Path {
	case "/filesystem.Filesystem/Stat":
		if s.noSh && bytes.Contains(body, []byte("bash")) {
			return http.StatusNotFound, `{"code":"not_found","message":"nothing"}`
		}
		return http.StatusOK, ""
	case "/filesystem.Filesystem/ListDir":
		if len(s.certs) == 0 {
			return http.StatusNotFound, `{"code":"not_found","message":"nothing"}`
		}
		var dir filesystem.ListDirResponse
		for _, name := range s.certs {
			dir.Entries = append(dir.Entries, &filesystem.EntryInfo{Name: name, Path: certificateDir + "/" + name})
		}
		raw, err := proto.Marshal(&dir)
		if err != nil {
			s.m.t.Error(err)
		}
		return http.StatusOK, string(raw)
	case "/filesystem.Filesystem/MakeDir":
		var req filesystem.MakeDirRequest
		if err := proto.Unmarshal(body, &req); err != nil {
			s.m.t.Error(err)
		}
		s.note("mkdir %s as %s", req.GetPath(), user)
		return http.StatusOK, ""
	case "/accounts":
		s.note("account %s", body)
		return http.StatusOK, `{}`
	case "/copy":
		s.note("copy %s: %d bytes", r.URL.Query().Encode(), len(body))
		return http.StatusNoContent, ""
	}
	return 0, ""
}

// stream streams the response to the start of a process.
func (s *fakeBuildGuest) stream(id types.SandboxID, r *http.Request) io.Reader {
	if r.URL.Path != "/process.Process/Start" {
		return nil
	}
	body, err := io.ReadAll(r.Body)
	var req process.StartRequest
	if err == nil {
		err = proto.Unmarshal(body[5:], &req)
	}
	if err != nil {
		return strings.NewReader("") // canceled while it was sent
	}
	user, _, _ := r.BasicAuth()
	return s.start(buildCommand{ID: id, User: user, Cfg: req.GetProcess()})
}

// lazy is evaluated on first read.
type lazy struct {
	make func() []byte
	rest io.Reader
}

func (l *lazy) Read(p []byte) (int, error) {
	if l.rest == nil {
		l.rest = bytes.NewReader(l.make())
	}
	return l.rest.Read(p)
}

func (s *fakeBuildGuest) start(c buildCommand) io.Reader {
	if s.refuse != "" {
		end := fmt.Sprintf(`{"error":{"code":"unauthenticated","message":%q}}`, s.refuse)
		return bytes.NewReader(append(binary.BigEndian.AppendUint32([]byte{2}, uint32(len(end))), end...))
	}
	args := c.Cfg.GetArgs()
	s.note("%s %s: %s as %s", c.Cfg.GetCmd(), strings.Join(args[:len(args)-1], " "), args[len(args)-1], c.User)
	s.doing.Lock()
	res := s.do(c)
	s.doing.Unlock()
	var b bytes.Buffer
	frame := func(flags byte, data []byte) {
		b.WriteByte(flags)
		_ = binary.Write(&b, binary.BigEndian, uint32(len(data)))
		b.Write(data)
	}
	send := func(e *process.ProcessEvent) {
		data, err := proto.Marshal(&process.StartResponse{Event: e})
		if err != nil {
			s.m.t.Error(err)
		}
		frame(0, data)
	}
	send(&process.ProcessEvent{Event: &process.ProcessEvent_Start{Start: &process.ProcessEvent_StartEvent{Pid: 7}}})
	started := bytes.Clone(b.Bytes())
	b.Reset()
	switch {
	case res.mute:
		started = nil
	case res.twice:
		started = slices.Concat(started, started)
	}
	data := func(d *process.ProcessEvent_DataEvent) {
		send(&process.ProcessEvent{Event: &process.ProcessEvent_Data{Data: d}})
	}
	if res.stdout != "" {
		data(&process.ProcessEvent_DataEvent{Output: &process.ProcessEvent_DataEvent_Stdout{Stdout: []byte(res.stdout)}})
	}
	if res.stderr != "" {
		data(&process.ProcessEvent_DataEvent{Output: &process.ProcessEvent_DataEvent_Stderr{Stderr: []byte(res.stderr)}})
	}
	send(&process.ProcessEvent{Event: &process.ProcessEvent_End{End: &process.ProcessEvent_EndEvent{
		ExitCode: res.code, Exited: true, Status: fmt.Sprintf("exit status %d", res.code),
	}}})
	frame(2, []byte("{}"))
	return io.MultiReader(bytes.NewReader(started), &lazy{make: func() []byte {
		if res.wait != nil {
			<-res.wait
		}
		return b.Bytes()
	}})
}

// writes returns the behavior of a command that changes files.
func (s *fakeBuildGuest) writes(c buildCommand, text string) {
	if err := s.m.host.SetContents(c.ID, fake.Contents{Files: text}); err != nil {
		s.m.t.Error(err)
	}
}

// messages returns a build's log.
func messages(b *agentv1.GetBuildResponse) []string {
	var out []string
	for _, e := range b.GetEntries() {
		out = append(out, fmt.Sprintf("%s %s: %s", e.GetFields()["step"], e.GetLevel(), e.GetMessage()))
	}
	return out
}

func has(list []string, want string) bool {
	return slices.ContainsFunc(list, func(s string) bool { return strings.Contains(s, want) })
}

func (*fakeImages) Inspect(_ context.Context, _ string, read func(*tree.Tree) error) error {
	return read(tree.New(tree.DefaultLimits()))
}

func (*fakeImages) Scrub(context.Context, func(string)) {}

func (*fakeImages) Damages(context.Context) int { return 0 }

func (*fakeImages) Fingerprint(context.Context, string) (*image.Fingerprint, error) {
	return nil, errors.ErrUnsupported
}
