package agent

import (
	"context"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/image"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// TestBuildFromPushedImage builds from the pushed image of a template. The build inherits its commands and size unless the request overrides them.
func TestBuildFromPushedImage(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		s := newFakeBuildGuest(m)
		n := m.boot()
		over := make(chan struct{})
		defer close(over)
		s.do = func(c buildCommand) result {
			if strings.HasPrefix(c.Cfg.GetArgs()[2], "serve") {
				return result{wait: over}
			}
			return result{}
		}
		labels := map[string]string{
			image.LabelStart: "serve", image.LabelReady: "ready", image.LabelCPU: "700", image.LabelMemory: "x", image.LabelDisk: "-1",
			image.LabelRootFS: "1",
		}
		m.images.build = func(_ context.Context, r image.Request, _ func(image.Progress)) (image.Built, error) {
			im := m.images.made(r.Sources[0])
			im.Config = image.RunConfig{Env: []string{"MODE=one"}, Cmd: []string{"run"}, User: "app", WorkDir: "/srv", Labels: labels}
			return im, nil
		}
		size := small()
		req := &agentv1.BuildRequest{TemplateId: "t1", BuildId: "b-1", Sources: []string{"registry/app"}, Resources: wire.ResourcesToWire(size), DefaultResources: true}
		b := n.await(n.startTestBuild(req))
		size.MilliCPU = 700
		if b.GetCheckpoint().GetId() != "b-1" || b.GetStartCommand() != "serve" || b.GetReadyCommand() != "ready" ||
			wire.ResourcesFromWire(b.GetResources()) != size || b.GetGuest().GetEnv()["MODE"] != "one" || b.GetConfig().GetCmd()[0] != "run" {
			t.Errorf("build with inherited settings: %v", b)
		}
		if g := b.GetGuest(); g.GetUser() != "app" || g.GetWorkdir() != "/srv" {
			t.Errorf("user and working directory: got %v, want those of the pushed template", g)
		}
		said, err := n.DescribeImage(t.Context(), &agentv1.DescribeImageRequest{Sources: req.GetSources()})
		if err != nil || said.GetStartCommand() != "serve" || said.GetResources().GetMilliCpu() != 700 || said.GetResources().GetDiskBytes() != 0 ||
			said.GetEnv()["MODE"] != "one" || said.GetConfig().GetSource() != "registry/app" {
			t.Errorf("DescribeImage: %v, %v", said, err)
		}
		req.BuildId, req.StartCommand, req.ReadyCommand, req.DefaultResources = "b-2", "serve more", "true", false
		b = n.await(n.startTestBuild(req))
		if b.GetStartCommand() != "serve more" || b.GetReadyCommand() != "true" || wire.ResourcesFromWire(b.GetResources()) != small() {
			t.Errorf("with explicit settings: %v", b)
		}
		delete(labels, image.LabelRootFS)
		req.BuildId, req.Sources = "b-other", []string{"registry/other"}
		if g := n.await(n.startTestBuild(req)).GetGuest(); g.GetUser() != "" || g.GetWorkdir() != "" {
			t.Errorf("an image that is not a template: got %v, want the default user and directory", g)
		}
		labels[image.LabelStart] = strings.Repeat("x", maxCommandBytes+1)
		req.BuildId, req.StartCommand, req.Sources = "b-3", "", []string{"registry/odd"}
		if b = n.await(n.startTestBuild(req)); b.GetFailedStep() != "base" || !strings.Contains(b.GetError(), "command of") {
			t.Errorf("with a label that is too long: %v", b)
		}
		n.verify()
	})
}

func TestPush(t *testing.T) {
	bubble(t, func(m *testHost) {
		n := m.boot()
		_, err := n.Push(m.t.Context(), &agentv1.PushRequest{
			BuildId: "p-1", TemplateId: "t1", ImageDigest: digestOf("one"), Destination: "oci:/x", StartCommand: "serve",
			Guest: &agentv1.GuestSettings{User: "app"}, Config: &agentv1.ImageConfig{Cmd: []string{"run"}, Labels: map[string]string{"team": "a"}},
		})
		if err != nil {
			m.t.Fatal(err)
		}
		b := n.await("p-1")
		if b.GetState() != agentv1.BuildState_BUILD_STATE_READY || len(m.images.pushed) != 1 || m.images.pushed[0].User != "app" ||
			m.images.pushed[0].Cmd[0] != "run" || m.images.pushed[0].Labels["team"] != "a" ||
			m.images.pushed[0].StartCommand != "serve" || !has(messages(b), "pushed to oci:/x") {
			m.t.Errorf("%v, %v", b, m.images.pushed)
		}
		for _, bad := range []*agentv1.PushRequest{
			{BuildId: "p", ImageDigest: "x", Destination: "x"}, {ImageDigest: digestOf("one"), Destination: "x"}, {BuildId: "p", ImageDigest: digestOf("one")},
		} {
			if _, err := n.Push(m.t.Context(), bad); codeOf(err) != connect.CodeInvalidArgument {
				m.t.Errorf("%v: %v", bad, err)
			}
		}
	})
}
