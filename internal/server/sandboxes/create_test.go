package sandboxes_test

import (
	"context"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func TestCreate(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, sandboxes.CreateRequest{
		Metadata: map[string]string{"user": "ann"}, Env: map[string]string{"A": "b"}, Timeout: time.Minute, Secure: true,
		Resources: types.Resources{MemoryBytes: 1 << 30},
	})
	if box.ID.Node() != "aaaaaa" || box.State != types.StateRunning || box.TemplateName != "base" {
		t.Errorf("created %+v", box)
	}
	sent := c.Node.Created()[0]
	if sent.GetImageDigest() != servertest.BaseDigest || sent.GetResources().GetMemoryBytes() != 1<<30 ||
		sent.GetResources().GetMilliCpu() != 2000 || sent.GetEnv()["A"] != "b" {
		t.Errorf("sent %v", sent)
	}
	got, err := c.Sandboxes.Get(t.Context(), box.ID)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(box, got); diff != "" {
		t.Error(diff)
	}
	if token := c.Routing.AccessToken(got); len(token) != 64 {
		t.Errorf("token %q", token)
	}
	if token := c.Routing.AccessToken(servertest.MustCreate(t, c, servertest.MinuteRequest())); token != "" {
		t.Errorf("insecure sandbox has access token %q", token)
	}
}

func TestCreateRejectsInvalidRequests(t *testing.T) {
	big := strings.Repeat("x", 5000)
	many := map[string]string{}
	for i := range 200 {
		many[strconv.Itoa(i)] = ""
	}
	tests := []struct {
		name string
		req  sandboxes.CreateRequest
		kind error
		want string
	}{
		{"no timeout", sandboxes.CreateRequest{}, errdefs.ErrInvalid, "timeout 0s: must be 1 to 86400 seconds"},
		{"negative timeout", sandboxes.CreateRequest{Timeout: -5 * time.Second}, errdefs.ErrInvalid, "timeout -5s"},
		{"long timeout", sandboxes.CreateRequest{Timeout: 25 * time.Hour}, errdefs.ErrInvalid, "timeout 25h0m0s: must be 1 to 86400"},
		{"empty metadata key", sandboxes.CreateRequest{Timeout: time.Second, Metadata: map[string]string{"": "v"}}, errdefs.ErrInvalid, "empty key"},
		{"long metadata", sandboxes.CreateRequest{Timeout: time.Second, Metadata: map[string]string{"k": big}}, errdefs.ErrInvalid, "5000 bytes"},
		{"much metadata", sandboxes.CreateRequest{Timeout: time.Second, Metadata: many}, errdefs.ErrInvalid, "200 entries: the limit is 128"},
		{"bad env", sandboxes.CreateRequest{Timeout: time.Second, Env: map[string]string{"A=B": ""}}, errdefs.ErrInvalid, "must not contain '='"},
		{"long variable", sandboxes.CreateRequest{Timeout: time.Second, Env: map[string]string{"A": strings.Repeat("x", 140_000)}}, errdefs.ErrInvalid, "at most 131071"},
		{"bad env value", sandboxes.CreateRequest{Timeout: time.Second, Env: map[string]string{"A": "\x00"}}, errdefs.ErrInvalid, "NUL"},
		{"bad template", sandboxes.CreateRequest{Timeout: time.Second, Template: "../etc"}, errdefs.ErrInvalid, `template name "../etc"`},
		{"unknown template", sandboxes.CreateRequest{Timeout: time.Second, Template: "nope"}, errdefs.ErrNotFound, `template "nope" does not exist`},
		{"unknown tag", sandboxes.CreateRequest{Timeout: time.Second, Template: "base:v9"}, errdefs.ErrNotFound, `"base:v9" does not exist`},
		{"tiny", sandboxes.CreateRequest{Timeout: time.Second, Resources: types.Resources{MemoryBytes: 5}}, errdefs.ErrInvalid, "5 bytes of memory: must be at least"},
		{"huge", sandboxes.CreateRequest{Timeout: time.Second, Resources: types.Resources{MilliCPU: 1 << 50}}, errdefs.ErrInvalid, "must be at most 1000000"},
		{"large", sandboxes.CreateRequest{Timeout: time.Second, Resources: types.Resources{MilliCPU: 64_000}}, errdefs.ErrInvalid, "no node is large enough"},
	}
	c := servertest.NewCluster(t, nil)
	c.Node.Capacity.MilliCPU = 8000
	c.Join(t, c.Node)
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			_, err := c.Sandboxes.Create(t.Context(), tt.req)
			if !errors.Is(err, tt.kind) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("error %v, want %v with %q", err, tt.kind, tt.want)
			}
		})
	}
	if n := len(c.Node.Created()); n != 0 {
		t.Errorf("%d requests reached the node", n)
	}
}

// countedReads counts the reads of single templates.
type countedReads struct {
	*store.Store
	n atomic.Int64
}

func (r *countedReads) Template(ctx context.Context, ref string) (types.Template, error) {
	r.n.Add(1)
	return r.Store.Template(ctx, ref)
}

func TestCreateByIDAndTag(t *testing.T) {
	reads := &countedReads{}
	c := servertest.NewCluster(t, func(cfg *server.Config) { reads.Store, cfg.Templates = cfg.Store, reads })
	for _, ref := range []string{"base", "BASE", "base:default", string(servertest.BaseID)} {
		req := servertest.MinuteRequest()
		req.Template = ref
		if box := servertest.MustCreate(t, c, req); box.TemplateName != "base" || box.TemplateID != servertest.BaseID {
			t.Errorf("%s gave %+v", ref, box)
		}
	}
	before := reads.n.Load()
	for range 100 {
		servertest.MustCreate(t, c, servertest.MinuteRequest())
	}
	if n := reads.n.Load() - before; n > 2 {
		t.Errorf("100 creates read the template %d times", n)
	}
}

func TestCreateFallsBackToNextNode(t *testing.T) {
	full := connect.NewError(connect.CodeResourceExhausted, errors.New("full"))
	away := connect.NewError(connect.CodeUnavailable, errors.New("connection refused"))
	broken := connect.NewError(connect.CodeInternal, errors.New("disk on fire"))
	tests := []struct {
		name  string
		first error
		kind  error // nil if the create succeeds on the second node
	}{
		{"full", full, nil},
		{"away", away, nil},
		{"a non-retryable rejection", connect.NewError(connect.CodeInvalidArgument, errors.New("no")), errdefs.ErrInvalid},
		{"broken", broken, broken},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := servertest.NewCluster(t, nil)
			second := servertest.NewNode("bbbbbb")
			c.Join(t, second)
			c.Node.Fail(tt.first)
			// Load decides which node is tried first: the first node has one sandbox fewer.
			if err := c.Report(t, second, false); err != nil {
				t.Fatal(err)
			}
			for range 20 {
				box, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
				if tt.kind == nil && (err != nil || box.NodeID != "bbbbbb") {
					t.Fatalf("got %s, %v", box.NodeID, err)
				}
				if tt.kind != nil && err != nil && !errors.Is(err, tt.kind) {
					t.Fatalf("error %v", err)
				}
				if tt.kind != nil && err != nil {
					return
				}
			}
			if tt.kind != nil {
				t.Error("the first node was never tried")
			}
		})
	}
}

func TestCreateWithoutCapacity(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	c.Node.Room = 2
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	_, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
	if !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "node aaaaaa has no room") {
		t.Error(err)
	}
	c.Agents.Set("aaaaaa", nil)
	if _, err = c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Error(err)
	}
	empty := servertest.NewCluster(t, nil)
	empty.Restart(t, nil)
	if _, err = empty.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "is down") {
		t.Error(err)
	}
}

func TestKill(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	for _, id := range []types.SandboxID{box.ID, "iaaaaaaxxxxxxxxxxxxx", "nonsense"} {
		if err := c.Sandboxes.Kill(t.Context(), id); !errors.Is(err, errdefs.ErrNotFound) {
			t.Errorf("kill %s: %v", id, err)
		}
	}
	// A late report from before the kill must not revive the sandbox.
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) || !strings.Contains(err.Error(), "killed on request") {
		t.Error(err)
	}
	route, err := c.Routing.Route(t.Context(), box.ID)
	if err != nil || route.State != types.StateDeleted || route.Reason == "" {
		t.Errorf("route %+v, %v", route, err)
	}
}

func TestFailedSandbox(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	c.Node.Crash(box.ID, "out of memory: limit 512 MiB")
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	got, err := c.Sandboxes.Get(t.Context(), box.ID)
	if err != nil || got.State != types.StateFailed || got.Reason != "out of memory: limit 512 MiB" {
		t.Errorf("%+v, %v", got, err)
	}
	_, _, err = c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Minute})
	if !errors.Is(err, errdefs.ErrNotFound) || !strings.Contains(err.Error(), "out of memory") {
		t.Error(err)
	}
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Errorf("deleting the failed sandbox: %v", err)
	}
	if _, err := c.Sandboxes.Get(t.Context(), box.ID); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}

func TestTimeout(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
	same, err := c.Sandboxes.Extend(t.Context(), box.ID, time.Minute)
	if err != nil || !same.EndAt.Equal(box.EndAt) {
		t.Errorf("extending changed the expiry time from %v to %v, %v", box.EndAt, same.EndAt, err)
	}
	short, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Minute)
	if err != nil || !short.EndAt.Before(box.EndAt) {
		t.Errorf("expiry time after shortening: %v, %v", short.EndAt, err)
	}
	got, _ := c.Sandboxes.Get(t.Context(), box.ID)
	if !got.EndAt.Equal(short.EndAt) {
		t.Errorf("the index has %v", got.EndAt)
	}
	never, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, wire.Never)
	if err != nil || !never.EndAt.IsZero() {
		t.Errorf("expiry time without a timeout: %v, %v; want zero", never.EndAt, err)
	}
	if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, 48*time.Hour); !errors.Is(err, errdefs.ErrInvalid) {
		t.Error(err)
	}
	if _, err := c.Sandboxes.SetTimeout(t.Context(), "iaaaaaaxxxxxxxxxxxxx", time.Minute); !errors.Is(err, errdefs.ErrNotFound) {
		t.Error(err)
	}
}

func TestListPages(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var ids []types.SandboxID
	for i := range 25 {
		req := servertest.MinuteRequest()
		req.Metadata = map[string]string{"parity": []string{"even", "odd"}[i%2]}
		ids = append(ids, servertest.MustCreate(t, c, req).ID)
	}
	for _, oldest := range []bool{false, true} {
		var got []types.SandboxID
		q := sandboxes.ListQuery{Limit: 4, OldestFirst: oldest, Metadata: map[string]string{"parity": "odd"}, Template: "base"}
		for {
			page, err := c.Sandboxes.List(t.Context(), q)
			if err != nil {
				t.Fatal(err)
			}
			if page.Running != 12 {
				t.Fatalf("Running = %d, want 12", page.Running)
			}
			for _, b := range page.Sandboxes {
				got = append(got, b.ID)
			}
			if q.Next = page.Next; q.Next == "" {
				break
			}
		}
		if len(got) != 12 {
			t.Fatalf("%d listed", len(got))
		}
		for i, id := range got {
			want := ids[23-2*i]
			if oldest {
				want = ids[1+2*i]
			}
			if id != want {
				t.Errorf("oldest first %v: entry %d is %s, want %s", oldest, i, id, want)
			}
		}
	}
	box, _ := c.Sandboxes.Get(t.Context(), ids[20])
	for _, oldest := range []bool{false, true} {
		page, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{StartedAfter: box.StartedAt, OldestFirst: oldest})
		if err != nil || len(page.Sandboxes) != 5 || page.Running != 5 {
			t.Errorf("filtered by start time: %d listed, %d running, %v; want 5", len(page.Sandboxes), page.Running, err)
		}
	}
	bad := []sandboxes.ListQuery{{Limit: -1}, {Limit: 5000}, {Next: "x"}, {States: []types.SandboxState{"odd"}}, {Template: "a b"}}
	for _, q := range bad {
		if _, err := c.Sandboxes.List(t.Context(), q); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%+v: %v", q, err)
		}
	}
	if page, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{Template: "unknown"}); err != nil || len(page.Sandboxes) != 0 {
		t.Errorf("unknown template: %v", err)
	}
}

func TestMetricsAndLogs(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	samples, err := c.Sandboxes.Metrics(t.Context(), box.ID, time.Time{}, time.Time{})
	if err != nil || len(samples) != 2 || samples[0].MemoryTotalBytes != 512<<20 {
		t.Errorf("%+v, %v", samples, err)
	}
	now := time.Now()
	if _, err := c.Sandboxes.Metrics(t.Context(), box.ID, now, now.Add(-time.Hour)); !errors.Is(err, errdefs.ErrInvalid) {
		t.Error(err)
	}
	logs, err := c.Sandboxes.Logs(t.Context(), box.ID, time.Time{}, 3, true)
	if err != nil || len(logs) != 3 {
		t.Errorf("%+v, %v", logs, err)
	}
	for _, limit := range []int{0, -1, 1 << 20} {
		if _, err := c.Sandboxes.Logs(t.Context(), box.ID, time.Time{}, limit, true); !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("limit %d: %v", limit, err)
		}
	}
}

func TestNodeErrors(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	box := servertest.MustCreate(t, c, servertest.MinuteRequest())
	kinds := map[connect.Code]error{
		connect.CodeInvalidArgument: errdefs.ErrInvalid, connect.CodeResourceExhausted: errdefs.ErrExhausted,
		connect.CodeUnavailable: errdefs.ErrUnavailable, connect.CodeFailedPrecondition: errdefs.ErrConflict,
		connect.CodeUnimplemented: errdefs.ErrUnsupported, connect.CodePermissionDenied: errdefs.ErrDenied,
	}
	for code, kind := range kinds {
		c.Node.Fail(connect.NewError(code, errors.New("because")))
		if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Minute); !errors.Is(err, kind) || !strings.Contains(err.Error(), "because") {
			t.Errorf("%v: %v", code, err)
		}
	}
	c.Node.Fail(errdefs.Conflictf("as it is"))
	if _, err := c.Sandboxes.SetTimeout(t.Context(), box.ID, time.Minute); !errors.Is(err, errdefs.ErrConflict) {
		t.Error(err)
	}
}

func TestStatus(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	s, err := c.Sandboxes.Status(t.Context())
	if err != nil || !s.Ready || s.Nodes[types.NodeReady] != 1 || s.Sandboxes[types.StateRunning] != 1 || s.Templates != 1 ||
		s.Allocated.MilliCPU != 2000 {
		t.Errorf("%+v, %v", s, err)
	}
}

// After concurrent creates, kills, reports and lists, the index must match the node.
func TestConcurrentUse(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := range 50 {
				box, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
				if err != nil {
					t.Error(err)
					return
				}
				if (i+w)%2 == 0 {
					if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
						t.Error(err)
					}
				}
				if _, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{Metadata: map[string]string{"a": "b"}}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Go(func() {
		for range 30 {
			if err := c.Report(t, c.Node, false); err != nil {
				t.Error(err)
			}
		}
	})
	wg.Wait()
	if err := c.Report(t, c.Node, false); err != nil {
		t.Fatal(err)
	}
	page, err := c.Sandboxes.List(t.Context(), sandboxes.ListQuery{Limit: 1000})
	if err != nil || len(page.Sandboxes) != 200 || page.Running != 200 {
		t.Errorf("%d listed, %d running, %v", len(page.Sandboxes), page.Running, err)
	}
}

func BenchmarkCreate(b *testing.B) {
	c := servertest.NewCluster(b, nil)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := c.Sandboxes.Create(b.Context(), sandboxes.CreateRequest{Timeout: time.Minute, Metadata: map[string]string{"a": "b"}}); err != nil {
			b.Fatal(err)
		}
	}
}

func TestUnknownReservedMetadata(t *testing.T) {
	c, req := servertest.NewCluster(t, nil), servertest.MinuteRequest()
	req.Metadata = map[string]string{"cloister.dev/netwrk": "x"}
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrInvalid) || !strings.Contains(err.Error(), "cloister.dev/netwrk") {
		t.Errorf("got %v, want ErrInvalid that names the key", err)
	}
}
