package sandboxes

import (
	"context"
	"io"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// waitedRow prints how long a running sandbox has waited for a CPU, if it has waited and its node responds soon.
func waitedRow(ctx context.Context, w io.Writer, api *client.Client, s *client.Sandbox) {
	if s.State != string(types.StateRunning) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	samples, _ := api.GetSandboxMetrics(ctx, s.ID, time.Time{}, time.Time{}) // the other rows need no node
	if len(samples) == 0 {
		return
	}
	if waited := time.Duration(samples[len(samples)-1].CPUWaitedSeconds * float64(time.Second)); waited >= time.Second {
		command.Row(w, "waited for a CPU", command.Span(waited))
	}
}
