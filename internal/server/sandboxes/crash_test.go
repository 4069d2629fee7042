package sandboxes_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// TestCreateRecordsACrash checks also that the status is not 503, at which the SDKs advise a retry.
func TestCreateRecordsACrash(t *testing.T) {
	const reason = "the sentry failed: panic: bug"
	c := servertest.NewCluster(t, nil)
	code, _ := wire.CodeOf(errdefs.Crashed(reason))
	c.Node.Fail(connect.NewError(code, errors.New(reason)))
	if _, err := c.Sandboxes.Create(t.Context(), servertest.MinuteRequest()); httpio.Status(err) != http.StatusConflict || !strings.Contains(err.Error(), reason) {
		t.Errorf("got the status %d for %v", httpio.Status(err), err)
	}
	events, err := c.History.Query(t.Context(), cluster.EventQuery{Type: "crashed", Limit: 2})
	if err != nil || len(events) != 1 || events[0].Message != reason || events[0].NodeID == "" {
		t.Errorf("got the events %+v, %v", events, err)
	}
}
