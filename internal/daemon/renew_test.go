package daemon

import (
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestRenewalsAreFrequentAroundTheExpiry(t *testing.T) {
	for _, c := range []struct {
		err        error
		left, want time.Duration
	}{
		{errdefs.ErrUnavailable, time.Hour, time.Minute},
		{errdefs.ErrUnavailable, time.Second, time.Second},
		{errdefs.ErrUnavailable, -time.Second, time.Second},
		{errdefs.ErrUnavailable, -time.Minute, 6 * time.Second},
		{errdefs.ErrUnavailable, -time.Hour, time.Minute},
		{errdefs.ErrDenied, -time.Second, time.Minute},
	} {
		if got := renewDelay(c.left, c.err); got != c.want {
			t.Errorf("renewDelay(%v, %v) = %v, want %v", c.left, c.err, got, c.want)
		}
	}
}
