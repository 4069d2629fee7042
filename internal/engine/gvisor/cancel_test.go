package gvisor

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestThawDuringAbandonedSave cancels a move, and retries the thaw while the sentry is still saving. Each attempt times out, as it does
// with very many files.
func TestThawDuringAbandonedSave(t *testing.T) {
	c := newManyFilesGuest(t, "fifo")
	id := c.spec.ID
	g, err := c.e.guests.Find(id)
	if err == nil {
		err = c.e.freeze(testContext(t), g)
	}
	if err != nil {
		t.Fatal(err)
	}
	before, done := c.e.cgroups.AnonBytes(id), make(chan error, 1)
	ctx, cancel := context.WithCancel(testContext(t))
	defer cancel()
	go func() {
		_, err := c.e.Save(ctx, id, engine.SaveSpec{Kind: engine.SaveMemory, Stream: io.Discard, Hold: true})
		done <- err
	}()
	await(t, "the save", func() bool { return c.e.cgroups.AnonBytes(id) > before+8<<20 || len(done) > 0 })
	cancel()
	<-done
	for range 5 {
		attempt, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
		_ = c.e.Thaw(attempt, id) // it succeeds only if the save has ended
		cancel()
	}
	last, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	if err := c.e.Thaw(last, id); err != nil {
		t.Fatal(err)
	}
	c.wantIntact(t, c.e, id, c.wire)
}
