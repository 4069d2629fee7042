package workshop

import (
	"cmp"
	"context"
	"io"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/workshop/collect"
)

// guestTimeout limits the wait for one guest to boot, and then one transfer.
const guestTimeout = 10 * time.Minute

// Delivery is the outcome of a transfer for one participant.
type Delivery struct {
	Participant types.Participant
	Err         error
}

// Collect writes a zip archive of a path, with a folder for each of w's participants. The archive lists what could not be read.
// If nothing could be read, Collect fails without writing.
func (ws *Manager) Collect(ctx context.Context, w *types.Workshop, file string, to io.Writer) error {
	archive := collect.New(to)
	folder := func(p *types.Participant) string { return strings.TrimSpace(p.ID + " " + cmp.Or(p.Name, p.Mail)) }
	var writing sync.Mutex // the guests boot concurrently, but the archive is sequential
	for _, d := range ws.eachGuest(ctx, w, func(p *types.Participant, g *guestio.Guest) error {
		writing.Lock()
		defer writing.Unlock()
		ctx, cancel := context.WithTimeout(ctx, guestTimeout)
		defer cancel()
		archive.Add(ctx, folder(p), g, cmp.Or(file, "."))
		return nil
	}) {
		if d.Err != nil {
			archive.Report(folder(&d.Participant), d.Err)
		}
	}
	return cmp.Or(ctx.Err(), archive.Close())
}

// eachGuest calls do with the guest of every participant.
func (ws *Manager) eachGuest(ctx context.Context, w *types.Workshop, do func(*types.Participant, *guestio.Guest) error) []Delivery {
	out := make([]Delivery, len(w.Participants))
	var g errgroup.Group
	g.SetLimit(maxParallel)
	for i, p := range w.Participants {
		g.Go(func() error {
			out[i] = Delivery{p, ws.withGuest(types.InProject(ctx, w.Project), w, &p, do)}
			return nil
		})
	}
	_ = g.Wait() // the errors are in out
	return out
}

// withGuest starts a participant's machine if necessary, and calls do. After the deadline, the last concurrent caller stops it again.
func (ws *Manager) withGuest(ctx context.Context, w *types.Workshop, p *types.Participant, do func(*types.Participant, *guestio.Guest) error) (err error) {
	if p.Machine == "" {
		return errdefs.Conflictf("has not joined")
	}
	if err := ws.countReader(ctx, w, p, 1); err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, ws.countReader(context.WithoutCancel(ctx), w, p, -1)) }()
	if err := ws.awaitGuest(ctx, w, p); err != nil {
		return err
	}
	g, err := ws.cfg.Guests.Open(ctx, types.SandboxID(p.Machine), "")
	if err != nil {
		return err
	}
	defer g.Close()
	return do(p, g)
}

// countReader changes the number of transfers that use a machine. At zero, it stops a machine that is past its deadline.
func (ws *Manager) countReader(ctx context.Context, w *types.Workshop, p *types.Participant, by int) error {
	release, err := ws.transfers.Acquire(ctx, p.Machine)
	if err != nil {
		return errdefs.Unavailablef("timed out waiting for another file transfer of participant %s", p.ID)
	}
	defer release()
	stored, _ := ws.readers.LoadAndDelete(p.Machine)
	if n, _ := stored.(int); n+by > 0 {
		ws.readers.Store(p.Machine, n+by)
		return nil
	}
	current, err := ws.Get(ctx, w.ID) // it may have been extended
	if err != nil || time.Now().Before(current.Deadline) {
		return err
	}
	return ws.backend(w).stop(ctx, p)
}

// awaitGuest starts a machine and waits for its guest agent.
func (ws *Manager) awaitGuest(ctx context.Context, w *types.Workshop, p *types.Participant) error {
	ctx, cancel := context.WithTimeout(ctx, guestTimeout)
	defer cancel()
	for {
		there, err := ws.backend(w).start(ctx, w, p) // repeated, because a VM may still be shutting down
		if err != nil {
			return err
		}
		if !there {
			return errdefs.NotFoundf("%s no longer exists", p.Machine)
		}
		if ready, err := ws.backend(w).ready(ctx, p); ready || err != nil {
			return err
		}
		if !retry.Wait(ctx, time.Second) {
			return errdefs.Unavailablef("%s did not finish booting", p.Machine)
		}
	}
}
