package agent

import (
	"context"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/image"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// withSteps is a build with every kind of step.
func withSteps(id string) *agentv1.BuildRequest {
	return &agentv1.BuildRequest{
		TemplateId: "t1", BuildId: id, Resources: wire.ResourcesToWire(small()), BaseImageDigest: digestOf("one"),
		BaseGuest: &agentv1.GuestSettings{Env: map[string]string{"BASE": "b"}}, BaseConfig: &agentv1.ImageConfig{Source: "registry/base"},
		Steps: []*agentv1.BuildStep{
			{Type: "ENV", Args: []string{"A", "$BASE/1"}},
			{Type: "RUN", Args: []string{"make"}},
			{Type: "USER", Args: []string{"app"}},
			{Type: "WORKDIR", Args: []string{"/srv"}},
			{Type: "COPY", Args: []string{"a.txt", "sub/$A/", "", "0644"}, FilesHash: "h1"},
			{Type: "RUN", Args: []string{"make install", "root"}},
		},
	}
}

func (n *node) startTestBuild(req *agentv1.BuildRequest) string {
	n.m.t.Helper()
	resp, err := n.Build(context.Background(), req)
	if err != nil {
		n.m.t.Fatal(err)
	}
	return resp.GetBuildId()
}

// await waits for a build to finish.
func (n *node) await(id string) *agentv1.GetBuildResponse {
	n.m.t.Helper()
	for from := 0; ; {
		b := n.getBuild(id, from, time.Minute)
		if b.GetState() != agentv1.BuildState_BUILD_STATE_BUILDING {
			return n.getBuild(id, 0, 0)
		}
		from = int(b.GetEntriesTotal())
	}
}

func (n *node) upload(hash string) {
	n.m.t.Helper()
	// Zeros are an empty archive.
	resp, err := n.PutFile(context.Background(), &agentv1.PutFileRequest{Hash: hash, Data: make([]byte, 1024), Complete: true})
	if err != nil || !resp.GetComplete() {
		n.m.t.Fatalf("upload: %v, %v", resp, err)
	}
}

// newEchoBuild is a shop whose steps write their own text to a file and print some output.
func newEchoBuild(m *testHost) (*fakeBuildGuest, *node) {
	s := newFakeBuildGuest(m)
	n := m.boot()
	n.upload("h1")
	s.do = func(c buildCommand) result {
		text := c.Cfg.GetArgs()[len(c.Cfg.GetArgs())-1]
		s.writes(c, "after "+text)
		return result{stdout: "one\r\ntwo", stderr: "oops\n"}
	}
	return s, n
}

func TestBuildSteps(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		s, n := newEchoBuild(m)
		b := n.await(n.startTestBuild(withSteps("b-1")))
		if b.GetState() != agentv1.BuildState_BUILD_STATE_READY || b.GetProgress() != 1 || b.GetSource() != "registry/base" {
			t.Fatalf("got %v; want it ready, from registry/base", b)
		}
		want := []string{
			"/bin/bash -l -c: make as user",
			`account {"user":"app"}`,
			"mkdir /srv as app",
			"copy dest=sub%2Fb%2F1%2F&mode=0644&src=a.txt&user=app&workdir=%2Fsrv: 137 bytes",
			"/bin/bash -l -c: make install as root",
		}
		got := s.took()
		got[3] = got[3][:strings.LastIndex(got[3], ":")] + ": 137 bytes"
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("requests to the sandbox (-want +got):\n%s", diff)
		}
		for _, line := range []string{
			"1 info: building step 1/6: ENV A $BASE/1", "2 info: building step 2/6: RUN make", "2 info: one", "2 info: two", "2 error: oops",
			"6 info: building step 6/6: RUN as root: make install", "finalize info: the template is ready",
		} {
			if !has(messages(b), line) {
				t.Errorf("no line %q in the log %q", line, messages(b))
			}
		}
		n.verify()
	})
}

// TestBuildResult checks a build's result: the sandbox settings, and an image with the base and one layer per step.
func TestBuildResult(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		_, n := newEchoBuild(m)
		b := n.await(n.startTestBuild(withSteps("b-1")))
		want := &agentv1.GuestSettings{Env: map[string]string{"BASE": "b", "A": "b/1"}, User: "app", Workdir: "/srv"}
		got := b.GetGuest()
		if diff := cmp.Diff(want.GetEnv(), got.GetEnv()); diff != "" || got.GetUser() != want.GetUser() || got.GetWorkdir() != want.GetWorkdir() {
			t.Errorf("settings %v; want %v", got, want)
		}
		last := m.images.composed[len(m.images.composed)-1]
		if layers := strings.Fields(last); len(layers) != 3 || b.GetImageDigest() != digestOf(last) {
			t.Errorf("image %s, composed of %q; want a base and two layers", b.GetImageDigest(), last)
		}
	})
}

// TestRebuildUsesCache checks that a rebuild runs only the changed step and those after it.
func TestRebuildUsesCache(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*agentv1.BuildRequest)
		ran    int
	}{
		"unchanged":         {func(*agentv1.BuildRequest) {}, 0},
		"last step changed": {func(r *agentv1.BuildRequest) { r.Steps[5].Args[0] = "make check" }, 1},
		"one step forced":   {func(r *agentv1.BuildRequest) { r.Steps[4].Force = true }, 2},
		"all steps forced":  {func(r *agentv1.BuildRequest) { r.Force = true }, 5},
		"different cache":   {func(r *agentv1.BuildRequest) { r.Cache = "course" }, 5},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				s, n := newEchoBuild(m)
				first := n.await(n.startTestBuild(withSteps("b-1")))
				s.took()
				req := withSteps("b-2")
				test.change(req)
				again := n.await(n.startTestBuild(req))
				if got := s.took(); len(got) != test.ran {
					t.Errorf("ran %q; want %d steps", got, test.ran)
				}
				if cached := has(messages(again), "6 info: CACHED building step 6/6"); cached != (test.ran == 0) {
					t.Errorf("last step logged as cached: %t; want %t: %q", cached, test.ran == 0, messages(again))
				}
				if same := again.GetImageDigest() == first.GetImageDigest(); test.ran == 0 && !same {
					t.Errorf("image %s; want the same as before, %s", again.GetImageDigest(), first.GetImageDigest())
				}
				n.verify()
			})
		})
	}
}

func TestBuildStepFails(t *testing.T) {
	for name, test := range map[string]struct {
		change func(s *fakeBuildGuest, req *agentv1.BuildRequest)
		step   string
		want   string
	}{
		"command": {
			func(s *fakeBuildGuest, _ *agentv1.BuildRequest) {
				s.do = func(buildCommand) result { return result{stderr: "no\n", code: 2} }
			},
			"2", "failed to run command 'make': exit status 2",
		},
		"user": {
			func(s *fakeBuildGuest, _ *agentv1.BuildRequest) { s.refuse = "invalid username: 'ghost'" },
			"2", "failed to run command 'make': command failed: unauthenticated: invalid username: 'ghost'",
		},
		"files": {
			func(_ *fakeBuildGuest, req *agentv1.BuildRequest) { req.Steps[4].FilesHash = "h2" },
			"5", "the step's files were not uploaded or have been deleted (hash h2): upload them again",
		},
		"base": {func(_ *fakeBuildGuest, req *agentv1.BuildRequest) { req.BaseImageDigest = digestOf("none") }, "base", ""},
		"dead": {func(s *fakeBuildGuest, _ *agentv1.BuildRequest) {
			s.do = func(c buildCommand) result { _ = s.m.host.OOM(c.ID); return result{} }
		}, "2", ""},
		"start": {func(_ *fakeBuildGuest, req *agentv1.BuildRequest) { req.StartCommand = "x" }, "finalize", ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				s := newFakeBuildGuest(m)
				n := m.boot()
				n.upload("h1")
				req := withSteps("")
				if name == "start" {
					s.do = func(c buildCommand) result {
						if c.Cfg.GetArgs()[2] == "x" {
							return result{code: 1}
						}
						return result{}
					}
				}
				test.change(s, req)
				b := n.await(n.startTestBuild(req))
				if b.GetState() != agentv1.BuildState_BUILD_STATE_FAILED || b.GetFailedStep() != test.step || test.want != "" && b.GetError() != test.want {
					m.t.Errorf("step %q, error %q", b.GetFailedStep(), b.GetError())
				}
				n.verify()
				if left, _ := filepath.Glob(filepath.Join(m.cfg.FilesDir, layersDir, "*")); len(left) != 0 {
					m.t.Errorf("leftover layers: %q", left)
				}
			})
		})
	}
}

// RUN-only variables reach only RUN steps, and changing the proxy does not invalidate the cache.
func TestBuildRunEnv(t *testing.T) {
	bubble(t, func(m *testHost) {
		s := newFakeBuildGuest(m)
		n := m.boot()
		n.upload("h1")
		var seen []map[string]string
		s.do = func(c buildCommand) result {
			seen = append(seen, c.Cfg.GetEnvs())
			return result{}
		}
		req := withSteps("b-1")
		req.Steps, req.RunEnv = req.Steps[:2], map[string]string{"HTTP_PROXY": "p", "BASE": "over"}
		b := n.await(n.startTestBuild(req))
		want := []map[string]string{{"A": "b/1", "BASE": "over", "HTTP_PROXY": "p"}}
		if diff := cmp.Diff(want, seen); diff != "" {
			m.t.Errorf("(-want +got):\n%s", diff)
		}
		if diff := cmp.Diff(map[string]string{"A": "b/1", "BASE": "b"}, b.GetGuest().GetEnv()); diff != "" {
			m.t.Errorf("template environment (-want +got):\n%s", diff)
		}
		req.BuildId, req.RunEnv = "b-2", map[string]string{"HTTP_PROXY": "q"}
		n.await(n.startTestBuild(req))
		if len(seen) != 1 {
			m.t.Errorf("changing the proxy invalidated the step cache")
		}
	})
}

func TestBuildWithoutBash(t *testing.T) {
	bubble(t, func(m *testHost) {
		s := newFakeBuildGuest(m)
		s.noSh = true
		n := m.boot()
		req := withSteps("")
		req.Steps = req.Steps[1:2]
		n.await(n.startTestBuild(req))
		if diff := cmp.Diff([]string{"/bin/sh -c: make as user"}, s.took()); diff != "" {
			m.t.Error(diff)
		}
	})
}

func TestCancelBuild(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		s := newFakeBuildGuest(m)
		n := m.boot()
		over := make(chan struct{})
		s.do = func(buildCommand) result { return result{wait: over} }
		cancel := func(id string) error {
			_, err := n.CancelBuild(t.Context(), &agentv1.CancelBuildRequest{BuildId: id})
			return err
		}
		id := n.startTestBuild(withSteps("b-1"))
		synctest.Wait()
		if len(m.guests()) != 1 {
			t.Fatalf("guests: %v", m.guests())
		}
		if err := cancel(id); err != nil {
			t.Fatal(err)
		}
		b := n.getBuild(id, 0, 0)
		if b.GetState() != agentv1.BuildState_BUILD_STATE_FAILED || b.GetError() != "cancelled" || b.GetFailedStep() != "2" {
			t.Errorf("cancelled: %v", b)
		}
		n.verify()
		if err := cancel(id); codeOf(err) != connect.CodeFailedPrecondition {
			t.Errorf("second cancel: %v", err)
		}
		if err := cancel("none"); codeOf(err) != connect.CodeNotFound {
			t.Errorf("unknown: %v", err)
		}
		// A killed node leaves nothing of a build behind either.
		n.startTestBuild(withSteps("b-2"))
		synctest.Wait()
		if len(m.guests()) != 1 {
			t.Fatalf("guests: %v", m.guests())
		}
		n.down()
		n = m.boot()
		n.verify()
		if _, err := n.GetBuild(t.Context(), &agentv1.GetBuildRequest{BuildId: "b-2"}); codeOf(err) != connect.CodeNotFound {
			t.Errorf("get a build from before the restart: %v", err)
		}
		close(over)
	})
}

func TestBuildQueue(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		s := newFakeBuildGuest(m)
		m.cfg.MaxBuilds = 2
		n := m.boot()
		over := make(chan struct{})
		s.do = func(buildCommand) result { return result{wait: over} }
		for _, id := range []string{"b-1", "b-2", "b-3"} {
			req := withSteps(id)
			req.Force = true
			req.Steps = req.Steps[:2]
			if got := n.startTestBuild(req); got != id {
				t.Errorf("requested build ID %s, got %s", id, got)
			}
			n.startTestBuild(req) // joins the existing build
			synctest.Wait()
		}
		if len(m.guests()) != 2 || !has(messages(n.getBuild("b-3", 0, 0)), "waiting: this node is at its limit of 2 concurrent builds") {
			t.Errorf("%d guests, %v", len(m.guests()), messages(n.getBuild("b-3", 0, 0)))
		}
		b, err := n.GetBuild(t.Context(), &agentv1.GetBuildRequest{BuildId: "b-1", Limit: 1})
		if err != nil || len(b.GetEntries()) != 1 || b.GetEntriesTotal() != 2 {
			t.Errorf("limited: %v, %v", b, err)
		}
		close(over)
		for _, id := range []string{"b-1", "b-2", "b-3"} {
			if b := n.await(id); b.GetState() != agentv1.BuildState_BUILD_STATE_READY {
				t.Errorf("%v", b)
			}
		}
		n.verify()
	})
}

// TestBuildQueueIsFairAcrossProjects fills all build slots of a node with one project's builds. Another project's build must still start.
func TestBuildQueueIsFairAcrossProjects(t *testing.T) {
	bubble(t, func(m *testHost) {
		s := newFakeBuildGuest(m)
		m.cfg.MaxBuilds = 1
		n := m.boot()
		over := make(chan struct{})
		s.do = func(buildCommand) result { return result{wait: over} }
		builds := []struct {
			id, project string
			running     int
		}{{"b-1", "busy", 1}, {"b-2", "busy", 1}, {"b-3", "other", 2}, {"b-4", "other", 2}}
		for _, b := range builds {
			req := withSteps(b.id)
			req.Force, req.Steps, req.Cache = true, req.Steps[:2], b.project
			n.startTestBuild(req)
			synctest.Wait()
			if got := len(m.guests()); got != b.running {
				m.t.Errorf("%d builds run after %s; want %d", got, b.id, b.running)
			}
		}
		close(over)
		for _, b := range builds {
			n.await(b.id)
		}
		n.verify()
	})
}

func TestBuildLogIsBounded(t *testing.T) {
	bubble(t, func(m *testHost) {
		s := newFakeBuildGuest(m)
		n := m.boot()
		s.do = func(buildCommand) result { return result{stderr: strings.Repeat("x\n", 2*maxBuildEntries), code: 1} }
		req := withSteps("b-1")
		b := n.await(n.startTestBuild(req))
		last := len(b.GetEntries()) - 1
		if last != maxBuildEntries || !strings.Contains(b.GetEntries()[last].GetMessage(), "build failed") {
			m.t.Errorf("%d lines, the last: %v", last+1, b.GetEntries()[last])
		}
	})
}

func TestBuildFreesItsImages(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		s := newFakeBuildGuest(m)
		n := m.boot()
		s.do = func(c buildCommand) result {
			s.writes(c, "after "+c.Cfg.GetArgs()[2])
			return result{}
		}
		fetches := 0
		m.images.build = func(context.Context, image.Request, func(image.Progress)) (image.Built, error) {
			fetches++
			return m.images.made("fetched"), nil
		}
		req := withSteps("b-1")
		req.BaseImageDigest, req.BaseGuest, req.Sources, req.Steps = "", nil, []string{"registry.test/x:1"}, req.Steps[1:2]
		first := n.await(n.startTestBuild(req))
		req.BuildId = "b-2"
		req.Steps = append(req.Steps, &agentv1.BuildStep{Type: "RUN", Args: []string{"more"}})
		b := n.await(n.startTestBuild(req))
		if fetches != 1 || !has(messages(b), "base info: CACHED base image") {
			t.Errorf("%d fetches: %v", fetches, messages(b))
		}
		req.BuildId, req.RegistryUsername = "b-3", "somebody else"
		n.await(n.startTestBuild(req))
		req.BuildId, req.RegistryUsername, req.Force = "b-4", "", true
		n.await(n.startTestBuild(req))
		if fetches != 3 {
			t.Errorf("%d fetches after a build with other credentials and a forced build, want 3", fetches)
		}
		// The template needs the first build's image, which the second started from. The next build needs the fetched image.
		release := func(digest string) {
			t.Helper()
			if _, err := n.RemoveTemplate(t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: "t1", ImageDigest: digest}); err != nil {
				t.Fatal(err)
			}
		}
		if got := len(m.images.have); got != 4 {
			t.Errorf("%d images", got)
		}
		release(first.GetImageDigest())
		release(b.GetImageDigest())
		n.eventually("only the base is left", func() bool {
			ims, err := m.images.List(t.Context())
			return err == nil && len(ims) == 2
		})
		n.down()
		n = m.boot()
		n.eventually("all build data to be deleted", func() bool {
			ims, err := m.images.List(t.Context())
			return err == nil && len(ims) == 1
		})
	})
}

func TestConcurrentBuildsShareAStep(t *testing.T) {
	for code, wantRuns := range []int{1, 2} { // after a failure, the other build tries for itself
		bubble(t, func(m *testHost) {
			m.cfg.MaxBuilds = 2
			s, n := newEchoBuild(m)
			finish := make(chan struct{})
			s.do = func(buildCommand) result { return result{wait: finish, code: int32(code)} }
			for _, id := range []string{"b-1", "b-2"} {
				req := withSteps(id)
				req.Steps = req.GetSteps()[:2]
				n.startTestBuild(req)
				advanceClock(time.Second)
			}
			close(finish)
			first, second := n.await("b-1"), n.await("b-2")
			if ran := s.took(); len(ran) != wantRuns || first.GetState() != second.GetState() {
				m.t.Errorf("exit code %d: ran %q, with the states %v and %v", code, ran, first.GetState(), second.GetState())
			}
		})
	}
}
