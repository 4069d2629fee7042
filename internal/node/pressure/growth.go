package pressure

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

// A guest can allocate its whole disk in one call, which is faster than any growth. A storage image therefore keeps as much free as the
// disks of all running sandboxes together: their demand.
const (
	// headroomRetention is how long the image retains a headroom that the sandboxes no longer need.
	headroomRetention = time.Minute
	// maxFloorInside limits the part of the reserve that must be free inside a storage image, in bytes. The rest may be on the host's disk.
	maxFloorInside = 2 << 30
)

// growth is the state of a storage image that grows on demand.
type growth struct {
	// mu serializes the resizes. It guards idle and neededAt, and the writes to failed and headroom.
	mu sync.Mutex
	// failed is true if the last growth failed.
	failed atomic.Bool
	// headroom is that of loopfs.Settings. neededAt is when the sandboxes last needed more than a quarter of it.
	headroom atomic.Int64
	neededAt time.Time
	// idle is true if the image had a surplus at the last Maintain, and no writer has requested space since.
	idle bool
}

// Growable returns the bytes by which the storage image can still grow.
func (d *Disk) Growable() int64 { return loopfs.Growable(d.cfg.Storage) }

// Grow makes bytes available in dir, if dir is in a storage image that can grow. The caller detects a lack of space.
func (d *Disk) Grow(dir string, bytes int64) {
	if !sameFileSystem(dir, d.dir) {
		return
	}
	g := &d.growth
	g.mu.Lock()
	defer g.mu.Unlock()
	g.idle = g.idle && bytes <= 2*maxFloorInside
	d.growLocked(bytes, g.headroom.Load())
}

func (d *Disk) growLocked(bytes, headroom int64) {
	if d.Growable() == 0 {
		return
	}
	ctx := context.Background() // other writers need the space too
	image, err := d.image(headroom)
	if err == nil {
		err = image.Grow(ctx, bytes)
	}
	if was := d.growth.failed.Swap(err != nil); err != nil && !was {
		d.cfg.Log.WarnContext(ctx, "cannot grow the storage image", slog.Any("err", err))
	}
}

// image returns the storage image with a headroom.
func (d *Disk) image(headroom int64) (loopfs.Disk, error) {
	settings := d.cfg.Storage
	settings.Headroom = headroom
	return loopfs.Of(settings, d.cfg.Log)
}

func (d *Disk) floorInside() int64 { return min(d.cfg.Reserve, maxFloorInside) }

// GrowAhead grows a storage image ahead of the guests' writes. On a nearly full host, it keeps the free space inside above the floor.
func (d *Disk) GrowAhead() {
	var need int64
	if inside, err := hoststat.FreeBytes(d.dir); err == nil && inside < 2*d.floorInside() {
		need = 2 * d.floorInside()
	}
	d.Grow(d.dir, need)
}

// GuestLevel is Level for guests. They can write faster than a storage image grows, so the space inside counts too. If only that is short,
// GuestLevel first grows the image.
func (d *Disk) GuestLevel() Level {
	l := d.lowerLevel()
	if l.Short() && !d.growth.failed.Load() && d.Growable() > 0 && !d.Level().Short() {
		d.GrowAhead()
		l = d.lowerLevel()
	}
	return l
}

// lowerLevel returns the level inside the storage image, or that of all space if it is closer to its floor.
func (d *Disk) lowerLevel() Level {
	l := d.Level()
	if inside, err := hoststat.FreeBytes(d.dir); err == nil && inside < l.Free {
		if in := (Level{Free: inside, Floor: d.floorInside()}); in.Free-in.Floor < l.Free-l.Floor {
			return in
		}
	}
	return l
}

// headroomFor returns twice a demand that exceeds the minimum, so that few starts wait for a growth.
func headroomFor(demand int64) int64 {
	if demand <= loopfs.MinHeadroom {
		return 0
	}
	return 2 * min(demand, loopfs.MaxHeadroom/2)
}

// Provide returns when the storage image has the headroom for a demand, as far as the host's disk allows.
func (d *Disk) Provide(demand int64) {
	g := &d.growth
	covered := func() bool { return min(demand, loopfs.MaxHeadroom) <= max(loopfs.MinHeadroom, g.headroom.Load()) }
	if covered() {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if covered() {
		return
	}
	d.growLocked(0, headroomFor(demand))
	g.headroom.Store(headroomFor(demand)) // only now, so that concurrent starts wait too
	g.neededAt = time.Now()
}

// lowerHeadroom lowers the headroom after the demand has been low for headroomRetention. It requires mu.
func (g *growth) lowerHeadroom(demand int64, now time.Time) {
	switch {
	case demand > g.headroom.Load()/4:
		g.neededAt = now
	case now.Sub(g.neededAt) >= headroomRetention:
		g.headroom.Store(headroomFor(demand))
	}
}

// Maintain fills the holes that fstrim has punched into the storage image, and returns a lasting surplus over the demand to the host.
func (d *Disk) Maintain(ctx context.Context, demand int64) {
	g := &d.growth
	g.mu.Lock()
	defer g.mu.Unlock()
	g.lowerHeadroom(demand, time.Now())
	_ = loopfs.Reserve(d.cfg.Storage.DataDir) // the start has logged a lack of space
	image, err := d.image(g.headroom.Load())
	if err == nil && g.idle {
		err = image.Shrink(ctx)
	}
	if g.idle = err == nil && image.Surplus() > 0; err != nil {
		d.cfg.Log.WarnContext(ctx, "cannot shrink the storage image", slog.Any("err", err))
	}
}
