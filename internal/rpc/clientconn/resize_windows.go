package clientconn

import (
	"context"
	"os"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// screenOf returns the console's output, because its input has no size.
func screenOf(*os.File) *os.File { return os.Stdout }

// onResize polls, because Windows has no signal for it.
func onResize(ctx context.Context, f func()) {
	for last := windowSize(os.Stdout); retry.Wait(ctx, 250*time.Millisecond); {
		if now := windowSize(os.Stdout); now.GetCols() != last.GetCols() || now.GetRows() != last.GetRows() {
			last = now
			f()
		}
	}
}
