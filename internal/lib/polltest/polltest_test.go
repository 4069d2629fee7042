package polltest

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

type recorder struct {
	testing.TB
	failure string
}

func (r *recorder) Fatalf(format string, args ...any) { r.failure = fmt.Sprintf(format, args...) }

func TestWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, began := &recorder{TB: t}, time.Now()
		if Until(r, "a second", func() bool { return time.Since(began) >= time.Second }); r.failure != "" || time.Since(began) > time.Second+5*time.Millisecond {
			t.Errorf("waited %s for a second: %q", time.Since(began), r.failure)
		}
		if Until(r, "nothing", func() bool { return false }); r.failure != "timed out after 20s waiting for: nothing" {
			t.Errorf("Until failed with %q", r.failure)
		}
		Eventually(r, time.Minute, func(ctx context.Context) error { return errors.Join(errors.New("not ready"), ctx.Err()) })
		if r.failure != "not ready: not within 1m0s" {
			t.Errorf("Eventually failed with %q; want the last error before the timeout", r.failure)
		}
	})
}
