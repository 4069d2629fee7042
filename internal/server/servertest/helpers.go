package servertest

import (
	"errors"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// MustBuild builds a template successfully and returns the build.
func MustBuild(tb testing.TB, c *Cluster, name, digest string) types.Build {
	tb.Helper()
	_, b, err := c.Templates.BuildTemplate(tb.Context(), templates.BuildSpec{Name: name, Recipe: RecipeFrom("a")})
	if err != nil {
		tb.Fatal(err)
	}
	c.Node.FinishBuild(b.ID, digest, "")
	if _, err := c.Templates.GetBuild(tb.Context(), templates.BuildQuery{ID: b.ID}); err != nil {
		tb.Fatal(err)
	}
	return b
}

// CopyStep returns a COPY step for the uploaded files with a hash.
func CopyStep(hash string) recipe.Step {
	return recipe.Step{Type: recipe.Copy, Args: []string{"a", "/b", "", ""}, FilesHash: hash}
}

// RecipeFrom returns a recipe that root builds from the sources.
func RecipeFrom(sources ...string) templates.Recipe {
	return templates.Recipe{Sources: sources, By: types.KeyRoot}
}

// MinuteRequest returns a create request with a timeout of one minute.
func MinuteRequest() sandboxes.CreateRequest { return sandboxes.CreateRequest{Timeout: time.Minute} }

// MustCreate creates a sandbox or fails the test.
func MustCreate(t *testing.T, c *Cluster, req sandboxes.CreateRequest) types.Sandbox {
	t.Helper()
	box, err := c.Sandboxes.Create(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return box
}

// StateOf returns the state of a sandbox.
func StateOf(t *testing.T, c *Cluster, id types.SandboxID) types.SandboxState {
	t.Helper()
	box, err := c.Sandboxes.Get(t.Context(), id)
	if err != nil {
		t.Errorf("%s: %v", id, err)
	}
	return box.State
}

// ErrUnreachable and ErrInternal are errors to inject into a Node.
var (
	ErrUnreachable = connect.NewError(connect.CodeUnavailable, errors.New("connection refused"))
	ErrInternal    = connect.NewError(connect.CodeInternal, errors.New("disk on fire"))
)

// ErrStoreTimeout is the error of a store write that may have been committed.
var ErrStoreTimeout = errors.Join(errdefs.Unavailablef("the cluster store is not responding"), store.ErrUnconfirmed)

// MustGetNode returns a node or fails the test.
func MustGetNode(t *testing.T, c *Cluster, id string) cluster.Node {
	t.Helper()
	n, err := c.Nodes.GetNode(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// NodeEventTypes returns the types of the node events, oldest first.
func NodeEventTypes(t *testing.T, c *Cluster) []string {
	t.Helper()
	all, err := c.Cluster.Events(t.Context(), cluster.EventQuery{Limit: 1000})
	if err != nil {
		t.Fatal(err)
	}
	var out []string
	for _, e := range all {
		if strings.HasPrefix(e.Type, "node_") {
			out = append(out, e.Type)
		}
	}
	return out
}

// MustPause pauses a sandbox or fails the test.
func MustPause(t *testing.T, c *Cluster, id types.SandboxID) types.Sandbox {
	t.Helper()
	box, err := c.Sandboxes.Pause(t.Context(), id, "")
	if err != nil {
		t.Fatal(err)
	}
	return box
}

// HourConnect returns a connect request with a timeout of one hour.
func HourConnect() sandboxes.ConnectRequest { return sandboxes.ConnectRequest{Timeout: time.Hour} }

// MustSnapshot takes a snapshot of a sandbox or fails the test.
func MustSnapshot(t *testing.T, c *Cluster, id types.SandboxID, name string) templates.Snapshot {
	t.Helper()
	s, err := c.Sandboxes.CreateSnapshot(t.Context(), id, sandboxes.SnapshotRequest{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// AutoResumeRequest returns a create request with auto-pause and auto-resume.
func AutoResumeRequest() sandboxes.CreateRequest {
	return sandboxes.CreateRequest{Timeout: time.Minute, AutoPause: true, AutoResume: true}
}

// RefuseAtOnce makes the default project's requests fail on a full node instead of waiting.
func RefuseAtOnce(t *testing.T, c *Cluster) {
	t.Helper()
	defaults := c.Cluster.Defaults.Of("")
	defaults.CreateWait = types.IntervalOff
	if err := c.Cluster.Defaults.Set(t.Context(), "", defaults); err != nil {
		t.Fatal(err)
	}
}
