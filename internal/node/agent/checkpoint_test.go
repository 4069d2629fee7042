package agent

import (
	"cmp"
	"encoding/json"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// from makes a request start from a checkpoint.
func from(checkpoint string) func(*agentv1.CreateRequest) {
	return func(r *agentv1.CreateRequest) {
		r.CheckpointId, r.TemplateId, r.TemplateName = checkpoint, "snap", "snap"
	}
}

// requireTokens makes guests require the last token that they received, even after they were saved and restored elsewhere.
func (m *testHost) requireTokens() {
	m.onGuest(func(id types.SandboxID, r *http.Request) (int, string) {
		if r.URL.Path != "/init" {
			return 0, ""
		}
		c, _ := m.host.Contents(id)
		memory, known, _ := strings.Cut(c.Memory, "|")
		if known != "" && known != r.Header.Get("X-Access-Token") {
			return http.StatusUnauthorized, `{"code":401,"message":"wrong token"}`
		}
		var b initBody
		if err := json.NewDecoder(r.Body).Decode(&b); err != nil {
			return http.StatusBadRequest, err.Error()
		}
		m.inits[id] = b
		m.put(id, memory+"|"+cmp.Or(b.AccessToken, known), c.Files)
		return http.StatusNoContent, ""
	})
}

// snapshotted is a node with a checkpoint "snap-1" of a running sandbox.
func snapshotted(m *testHost) (n *node, source types.SandboxID, c *agentv1.Checkpoint) {
	n = m.boot()
	m.requireTokens()
	source = n.create(func(r *agentv1.CreateRequest) {
		r.Guest = &agentv1.GuestSettings{Env: map[string]string{"G": "1"}, User: "someone", Workdir: "/work"}
	})
	m.put(source, "mem|"+m.init(source).AccessToken, "disk")
	c, err := n.save(source, "snap-1", kindMemory)
	m.check(err)
	return n, source, c
}

func TestSnapshot(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n, id, c := snapshotted(m)
		if c.GetId() != "snap-1" || c.GetKind() != kindMemory || c.GetImageDigest() != digestOf("one") || c.GetSandboxId() != string(id) ||
			c.GetBytes() == 0 || c.GetCreatedAt() == nil || c.GetGuest().GetUser() != "someone" || c.GetGuest().GetEnv()["A"] != "1" {
			t.Errorf("got %v; want snap-1 of sandbox %s with its memory and its settings", c, id)
		}
		if m.host.Frozen(id) {
			t.Error("the sandbox is frozen; want it running")
		}
		if _, err := n.save(id, "snap-1", kindMemory); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("saved twice under one id: %v; want a conflict", err)
		}
		synctest.Wait()
		if got, want := m.server.types(id), "created started snapshotted"; got != want {
			t.Errorf("reported %q; want %q", got, want)
		}
		n.verify()
	})
}

// TestFork restores several sandboxes from one checkpoint concurrently, each with its own token.
func TestFork(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n, _, _ := snapshotted(m)
		var wg sync.WaitGroup
		for range 5 {
			wg.Go(func() {
				fork := n.create(from("snap-1"), func(r *agentv1.CreateRequest) { r.Secure = false })
				if got := m.guestContents(fork); got != "mem/disk" {
					t.Errorf("fork contents: %q; want the saved contents", got)
				}
				in, _ := n.get(fork)
				if b := m.init(fork); b.AccessToken != types.AccessToken(m.server.secret, fork) || b.SandboxID != string(fork) || b.EnvVars["A"] != "1" ||
					!in.record().Secure {
					t.Errorf("the agent of fork %s received %+v; want its own id and token", fork, b)
				}
			})
		}
		wg.Wait()
		n.verify()
	})
}

func TestForkRejectsInvalidRequests(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n, _, _ := snapshotted(m)
		for name, c := range map[string]struct {
			change func(*agentv1.CreateRequest)
			code   connect.Code
		}{
			"unknown":    {func(r *agentv1.CreateRequest) { r.CheckpointId = "snap-2" }, connect.CodeNotFound},
			"impossible": {func(r *agentv1.CreateRequest) { r.CheckpointId = "../x" }, connect.CodeInvalidArgument},
			"image":      {func(r *agentv1.CreateRequest) { r.ImageDigest = digestOf("two") }, connect.CodeInvalidArgument},
			"size":       {func(r *agentv1.CreateRequest) { r.Resources.MemoryBytes *= 2 }, connect.CodeInvalidArgument},
		} {
			req := request()
			req.CheckpointId = "snap-1"
			c.change(req)
			if _, err := n.Create(t.Context(), req); codeOf(err) != c.code {
				t.Errorf("%s: %v; want code %v", name, err, c.code)
			}
		}
		n.verify()
	})
}

func TestSnapshotOfFiles(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		_, err := n.save(id, "files", kindFiles)
		m.check(err)
		fork := n.create(from("files"), func(r *agentv1.CreateRequest) { r.Secure, r.Resources = false, wire.ResourcesToWire(times(small(), 2)) })
		if got := m.guestContents(fork); got != "/disk" {
			t.Errorf("guest contents: %s", got)
		}
		if b := m.init(fork); b.AccessToken != "" {
			t.Error("a non-secure fork received an access token")
		}
		n.verify()
	})
}

func TestSnapshotOfPausedSandbox(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.put(id, "mem", "disk")
		m.check(n.pauseIt(id, kindMemory))
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		if _, err := n.save(id, "snap2", kindFiles); codeOf(err) != connect.CodeUnimplemented {
			t.Errorf("files-only snapshot of a memory checkpoint: %v", err)
		}
		if sum := n.saves.Bytes(); sum != n.saves.List()[0].Bytes {
			t.Errorf("shared files are counted twice: %d bytes", sum)
		}
		m.check(n.kill(id))
		n.verify()
		if got := m.guestContents(n.create(from("snap"))); got != "mem/disk" {
			t.Errorf("fork contents: %s", got)
		}
		n.verify()
	})
}

func TestFailedSnapshotKeepsSandboxRunning(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error { return errTest })
		if _, err := n.save(id, "snap", kindMemory); !errors.Is(err, errTest) {
			t.Errorf("snapshot: %v", err)
		}
		m.host.OnSave(nil)
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		if got := n.state(id); got != "running" {
			t.Errorf("state: %s", got)
		}
		n.verify()
	})
}

// end returns when a sandbox expires.
func (n *node) end(id types.SandboxID) time.Time {
	in, _ := n.get(id)
	return in.record().EndAt
}

func TestRemoveCheckpoint(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		remove := func(checkpoint string) {
			t.Helper()
			if _, err := n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: checkpoint}); err != nil {
				t.Error(err)
			}
		}
		remove(n.pauses()[0]) // a pause checkpoint, which callers cannot delete
		n.verify()
		// A checkpoint stays until the starts from it have finished.
		starting := make(chan struct{})
		m.host.OnStart(func(engine.Spec) (*engine.Exit, error) {
			close(starting)
			time.Sleep(time.Second) //nolint:forbidigo // the bubble's clock
			return nil, nil
		})
		var wg sync.WaitGroup
		wg.Go(func() { n.create(from("snap")) })
		<-starting
		remove("snap")
		remove("snap")
		if _, err := n.Create(t.Context(), func() *agentv1.CreateRequest { r := request(); from("snap")(r); return r }()); codeOf(err) != connect.CodeNotFound {
			t.Errorf("create from a deleted checkpoint: %v", err)
		}
		wg.Wait()
		if got := len(n.saves.List()); got != 1 {
			t.Errorf("%d checkpoints are left", got)
		}
	})
}

func TestCheckpointsAreRegistered(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		n.down()
		n = m.boot()
		synctest.Wait()
		m.server.mu.Lock()
		got := strings.Join(m.server.registered.GetCheckpointIds(), " ")
		m.server.mu.Unlock()
		if got != "snap" {
			t.Errorf("registered: %q", got)
		}
		n.verify()
	})
}

type writerFunc func(p []byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// TestImagesInUse checks that an image is deleted after its last user, whichever that is.
func TestImagesInUse(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		n.build("t1", "two")
		synctest.Wait()
		id := n.create(func(r *agentv1.CreateRequest) {
			r.TemplateId, r.ImageDigest, r.Timeout = "t1", digestOf("two"), durationpb.New(time.Minute)
		})
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		m.check(n.pauseIt(id, kindMemory))
		_, err = n.RemoveTemplate(t.Context(), &agentv1.RemoveTemplateRequest{TemplateId: "t1", ImageDigest: digestOf("two")})
		m.check(err)
		there := func() bool { _, err := m.images.Path(digestOf("two")); return err == nil }
		advanceClock(time.Hour)
		if !there() {
			t.Fatal("the image of a paused sandbox was deleted")
		}
		_, err = n.resumeIt(id)
		m.check(err)
		m.check(n.kill(id))
		n.down()
		n = m.boot()
		advanceClock(time.Hour)
		if !there() {
			t.Fatal("the image of a checkpoint was deleted")
		}
		n.create(from("snap"), func(r *agentv1.CreateRequest) {
			r.ImageDigest, r.Timeout = digestOf("two"), durationpb.New(time.Minute)
		})
		_, err = n.RemoveCheckpoint(t.Context(), &agentv1.RemoveCheckpointRequest{CheckpointId: "snap"})
		m.check(err)
		advanceClock(time.Second)
		if !there() {
			t.Fatal("the image of a running sandbox was deleted")
		}
		advanceClock(2 * time.Minute)
		if there() {
			t.Error("the unused image was not deleted")
		}
		if ims, err := n.jour.Images(t.Context()); err != nil || len(ims) != 0 {
			t.Errorf("images: %v, %v", ims, err)
		}
		n.verify()
	})
}
