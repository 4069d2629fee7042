package migration_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestResumeDoesNotBlockAnAbandonedMove resumes a sandbox whose move the previous leader began, before the node has reported that.
func TestResumeDoesNotBlockAnAbandonedMove(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, nil)
		box := servertest.MustCreate(t, c, sandboxes.CreateRequest{Timeout: time.Hour})
		if _, err := c.Node.Depart(t.Context(), &agentv1.DepartRequest{Id: string(box.ID)}); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		_, _, err := c.Sandboxes.Connect(t.Context(), box.ID, sandboxes.ConnectRequest{Timeout: time.Hour})
		if held := time.Since(began); !errors.Is(err, errdefs.ErrUnavailable) || held > 0 {
			t.Errorf("the resume held the lock for %v: %v", held, err)
		}
	})
}
