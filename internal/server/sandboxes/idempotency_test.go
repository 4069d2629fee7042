package sandboxes_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"
	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

func TestIdempotencyKey(t *testing.T) {
	c := servertest.NewCluster(t, dropPinResults)
	servertest.RefuseAtOnce(t, c)
	second := servertest.NewNode("bbbbbb")
	c.Join(t, second)
	req := servertest.MinuteRequest()
	req.IdempotencyKey = "order-1"
	box := servertest.MustCreate(t, c, req)
	for i := range 6 {
		if i == 3 {
			c.Restart(t, dropPinResults)
			c.Join(t, second)
			c.Join(t, c.Node)
		}
		if again := servertest.MustCreate(t, c, req); again.ID != box.ID {
			t.Errorf("retry %d returned %s, want %s", i, again.ID, box.ID)
		}
	}
	other := req
	other.Timeout = time.Hour
	if _, err := c.Sandboxes.Create(t.Context(), other); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("same key with a different request: %v", err)
	}
	// The node may have created it, so no other node is tried while it is offline.
	c.Agents.Set(box.NodeID, nil)
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("retry while the node is offline: %v", err)
	}
	// A definite rejection sends the next request elsewhere, and a failure releases the key.
	fresh := servertest.MinuteRequest()
	fresh.IdempotencyKey = "order-2"
	c.Agents.Set(c.Node.ID, c.Node)
	c.Agents.Set(second.ID, second)
	c.Node.Room, second.Room = 1, 1
	for range 3 {
		_, _ = c.Sandboxes.Create(t.Context(), servertest.MinuteRequest())
	}
	if _, err := c.Sandboxes.Create(t.Context(), fresh); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("both nodes are full: %v", err)
	}
	second.Room = 100
	if box := servertest.MustCreate(t, c, fresh); box.NodeID != "bbbbbb" {
		t.Errorf("created on %s, want bbbbbb", box.NodeID)
	}
}

// TestIdempotencyKeyReplays checks that a retry gets the first response, even an error, unless a retry could succeed.
func TestIdempotencyKeyReplays(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	servertest.RefuseAtOnce(t, c)
	keyed := func(key, template string) sandboxes.CreateRequest {
		req := servertest.MinuteRequest()
		req.IdempotencyKey, req.Template, req.Metadata = key, template, map[string]string{"a": "b"}
		return req
	}
	long := strings.Repeat("k", 255)
	box := servertest.MustCreate(t, c, keyed(long, "base"))
	if err := c.Sandboxes.Kill(t.Context(), box.ID); err != nil {
		t.Fatal(err)
	}
	if again := servertest.MustCreate(t, c, keyed(long, "base")); cmp.Diff(box, again) != "" {
		t.Errorf("replay after the sandbox was killed: %s", cmp.Diff(box, again))
	}
	if _, err := c.Sandboxes.Create(t.Context(), keyed(long+"k", "base")); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("a key of 256 bytes: %v", err)
	}
	_, first := c.Sandboxes.Create(t.Context(), keyed("missing", "tools"))
	servertest.MustBuild(t, c, "tools", "sha256:1")
	_, again := c.Sandboxes.Create(t.Context(), keyed("missing", "tools"))
	if !errors.Is(first, errdefs.ErrNotFound) || !errors.Is(again, errdefs.ErrNotFound) || first.Error() != again.Error() {
		t.Errorf("replay after the template was built: first %v, then %v", first, again)
	}
	if _, err := c.Sandboxes.Create(t.Context(), keyed("missing", "base")); errdefs.CodeOf(err) != errdefs.CodeIdempotencyMismatch {
		t.Errorf("same key with a different request: %v", err)
	}
	c.Node.Room = 1
	servertest.MustCreate(t, c, servertest.MinuteRequest())
	if _, err := c.Sandboxes.Create(t.Context(), keyed("full", "base")); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("without capacity: %v", err)
	}
	c.Node.Room = 0
	servertest.MustCreate(t, c, keyed("full", "base"))
}

// TestCreateOutcomeUnknown checks that a create with an unknown outcome reports that, unless a key makes a retry safe.
func TestCreateOutcomeUnknown(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	c.Node.Fail(connect.NewError(connect.CodeUnavailable, errors.New("connection reset by peer")))
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, errdefs.ErrOutcomeUnknown) {
		t.Errorf("%v", err)
	}
	req := servertest.MinuteRequest()
	req.IdempotencyKey = "k"
	if _, err := c.Sandboxes.Create(t.Context(), req); !errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, errdefs.ErrOutcomeUnknown) {
		t.Errorf("with a key: %v", err)
	}
	c.Agents.Set("aaaaaa", nil)
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); !errors.Is(err, errdefs.ErrUnavailable) || errors.Is(err, errdefs.ErrOutcomeUnknown) {
		t.Errorf("no node was called: %v", err)
	}
}

// TestLongIdempotencyKey checks that nodes accept the longest allowed key after it is scoped to the caller.
func TestLongIdempotencyKey(t *testing.T) {
	const nodesTake = 256
	c := servertest.NewCluster(t, nil)
	ask := sandboxes.CreateRequest{Timeout: time.Minute, IdempotencyKey: strings.Repeat("x", 255), Caller: "key0123456789abcdef"}
	first, err := c.Sandboxes.Create(t.Context(), ask)
	if err != nil {
		t.Fatal(err)
	}
	if n := len(c.Node.Created()[0].GetIdempotencyKey()); n == 0 || n > nodesTake {
		t.Errorf("node received a key of %d bytes; want 1 to %d", n, nodesTake)
	}
	ask.IdempotencyKey = strings.Repeat("x", 254) + "y"
	if other, err := c.Sandboxes.Create(t.Context(), ask); err != nil || other.ID == first.ID {
		t.Errorf("another key: %s, %v", other.ID, err)
	}
}

func TestIdempotencyKeysAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, func(cfg *server.Config) { cfg.Limits.MaxIdempotencyKeys = 2 })
		create := func(project types.Project, key string) error {
			req := servertest.MinuteRequest()
			req.IdempotencyKey, req.Caller, req.Timeout = key, "caller", -time.Second // the rejection is stored too
			_, err := c.Sandboxes.Create(types.InProject(t.Context(), project), req)
			return err
		}
		for _, tt := range []struct {
			project types.Project
			key     string
			after   time.Duration
			want    error
		}{
			{"web", "a", 0, errdefs.ErrInvalid},
			{"web", "a", 0, errdefs.ErrInvalid},
			{"web", "b", 0, errdefs.ErrInvalid},
			{"web", "c", 0, errdefs.ErrExhausted},
			{"web", "a", 0, errdefs.ErrInvalid},
			{"data", "c", 0, errdefs.ErrInvalid},
			{"web", "c", 62 * time.Minute, errdefs.ErrInvalid},
		} {
			<-time.After(tt.after)
			if err := create(tt.project, tt.key); !errors.Is(err, tt.want) {
				t.Errorf("%+v: %v", tt, err)
			}
		}
	})
}
