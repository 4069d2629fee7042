package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

// capacityOf returns the node's capacity including overcommit, and the physical memory in bytes that sandboxes may use.
func capacityOf(cfg *config.Config) (types.Resources, int64, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return types.Resources{}, 0, fmt.Errorf("read memory size: %w", err)
	}
	free, err := loopfs.FreeForNode(storageSettings(cfg))
	if err != nil {
		return types.Resources{}, 0, err
	}
	total := int64(info.Totalram) * int64(info.Unit) //nolint:gosec // no host has 2^63 bytes
	memory := total - int64(cfg.ReservedMemory)
	if memory < int64(cfg.SandboxMemory) {
		return types.Resources{}, 0, errdefs.Invalidf("this host has %d MiB of memory and reserved-memory is %s, so no sandbox of %s fits: lower reserved-memory or sandbox-memory",
			total>>20, cfg.ReservedMemory.String(), cfg.SandboxMemory.String())
	}
	if free/2 < int64(cfg.ReservedDisk) { // otherwise a restart during one project's shortage would stop the others
		text, _ := os.ReadFile(mostFreePath(cfg))            // a new node has none
		earlier, _ := strconv.ParseInt(string(text), 10, 64) // likewise
		free = max(free, earlier)
	}
	disk := free - int64(cfg.ReservedDisk)
	return types.Resources{
		MilliCPU:    int64(float64(runtime.NumCPU()) * 1000 * cfg.OvercommitCPU),
		MemoryBytes: int64(float64(memory) * cfg.OvercommitMemory),
		DiskBytes:   int64(float64(max(disk, 0)) * cfg.OvercommitDisk),
	}, memory, nil
}

// mostFreePath names the file with the free disk space from which the node last derived its capacity, in bytes.
func mostFreePath(cfg *config.Config) string { return filepath.Join(cfg.DataDir, "node", "most-free") }

// remember records that space, unless the disk is near a shortage.
func (m *diskMonitor) remember(free int64) {
	if free/2 >= int64(m.cfg.ReservedDisk) {
		_ = durable.Write(mostFreePath(m.cfg), strconv.AppendInt(nil, free, 10), 0o600) // without it, a start measures again
	}
}

// diskMonitor compares the node's free disk space with reserved-disk and with the node's capacity. It is safe for concurrent use.
type diskMonitor struct {
	cfg *config.Config
	log *slog.Logger
	// full is true if the last call of pressure found too little space.
	full atomic.Bool

	// growing serializes the growth of the storage image. It guards idle and neededAt, and the writes to stuck and headroom.
	growing sync.Mutex
	// stuck is true if the last growth failed.
	stuck atomic.Bool
	// headroom is that of loopfs.Settings. neededAt is when the sandboxes last needed more than a quarter of it.
	headroom atomic.Int64
	neededAt time.Time
	// idle is true if the image had a surplus at the last maintain, and no writer has requested space since.
	idle bool
}

// pressure returns why the node accepts no new sandboxes, or "". Because disk is overcommitted, guests can write more than was free
// when they were admitted.
func (m *diskMonitor) pressure() string {
	free, err := loopfs.FreeForNode(storageSettings(m.cfg))
	enough := int64(m.cfg.ReservedDisk)
	if m.full.Load() {
		enough += enough / 10 // hysteresis, to avoid flapping around the limit
	}
	full := err == nil && free < enough
	m.full.Store(full)
	if !full {
		return ""
	}
	size, where := config.Size(free), m.cfg.DataDir
	if m.cfg.StorageSize > 0 {
		where += " within storage-size"
	}
	if free >= int64(m.cfg.ReservedDisk) {
		return fmt.Sprintf("%s free on the disk of %s, not yet 10%% more than reserved-disk (%s)", size.String(), where, m.cfg.ReservedDisk.String())
	}
	return fmt.Sprintf("%s free on the disk of %s, less than reserved-disk (%s)", size.String(), where, m.cfg.ReservedDisk.String())
}

// free returns the node's free disk space in bytes, including reserved-disk.
func (m *diskMonitor) free() int64 {
	free, _ := loopfs.FreeForNode(storageSettings(m.cfg)) // 0 after an error
	return free
}

// reserveFindings checks the disk of the sandboxes against reserved-disk. It can be an image or a mount within the data directory's disk.
func reserveFindings(cfg *config.Config) []preflight.Finding {
	if _, err := os.Stat(datadir.JournalPath(cfg.DataDir)); err != nil { // it has no node, or its image is not mounted
		return nil
	}
	m := &diskMonitor{cfg: cfg}
	f := preflight.Finding{Check: "disk reserve", Level: preflight.LevelOK, Detail: types.FormatBytes(m.free()) + " free for sandboxes, and reserved-disk is " + cfg.ReservedDisk.String()}
	if why := m.pressure(); why != "" {
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, why+": the node accepts no new sandboxes", "delete paused sandboxes, snapshots or volumes, or lower reserved-disk"
		if cfg.StorageSize > 0 {
			f.Remedy += ", or raise storage-size"
		}
	}
	return []preflight.Finding{f}
}

// freeForVolumes returns the space available to volumes on a directory's disk. On the data directory's disk, it subtracts reserved-disk.
func (m *diskMonitor) freeForVolumes(dir string) (int64, error) {
	free, err := hoststat.FreeBytes(dir)
	switch {
	case err != nil:
	case sameDisk(dir, filepath.Join(m.cfg.DataDir, "node")):
		free, err = loopfs.FreeForNode(storageSettings(m.cfg))
	case !sameDisk(dir, m.cfg.DataDir):
		return free, nil
	}
	return free - int64(m.cfg.ReservedDisk), err
}

func sameDisk(a, b string) bool {
	var one, two unix.Stat_t
	return unix.Stat(a, &one) == nil && unix.Stat(b, &two) == nil && one.Dev == two.Dev
}

// growable returns the bytes by which the storage image can still grow.
func (m *diskMonitor) growable() int64 { return loopfs.Growable(storageSettings(m.cfg)) }

// grow makes bytes available in dir, if dir is in a storage image that can grow. The caller detects a lack of space.
func (m *diskMonitor) grow(dir string, bytes int64) {
	if !sameDisk(dir, filepath.Join(m.cfg.DataDir, "node")) {
		return
	}
	m.growing.Lock()
	defer m.growing.Unlock()
	m.idle = m.idle && bytes <= 2*maxFloorInside
	m.growLocked(bytes, m.headroom.Load())
}

// image returns the storage image with a headroom.
func (m *diskMonitor) image(headroom int64) (loopfs.Disk, error) {
	settings := storageSettings(m.cfg)
	settings.Headroom = headroom
	return loopfs.Of(settings, m.log)
}

func (m *diskMonitor) growLocked(bytes, headroom int64) {
	if m.growable() == 0 {
		return
	}
	ctx := context.Background() // other writers need the space too
	disk, err := m.image(headroom)
	if err == nil {
		err = disk.Grow(ctx, bytes)
	}
	if was := m.stuck.Swap(err != nil); err != nil && !was {
		m.log.WarnContext(ctx, "cannot grow the storage image", slog.Any("err", err))
	}
}

// maintain fills the holes that fstrim has punched into the storage image, and returns a lasting surplus to the host.
func (m *diskMonitor) maintain(ctx context.Context) {
	m.growing.Lock()
	defer m.growing.Unlock()
	_ = loopfs.Reserve(m.cfg.DataDir) // the start has logged a lack of space
	disk, err := m.image(m.headroom.Load())
	if err == nil && m.idle {
		err = disk.Shrink(ctx)
	}
	if m.idle = err == nil && disk.Surplus() > 0; err != nil {
		m.log.WarnContext(ctx, "cannot shrink the storage image", slog.Any("err", err))
	}
}

// capacityInterval is how often the node compares free disk space with its capacity.
const capacityInterval = 10 * time.Second

// run raises the node's disk capacity when space is freed, and resizes the storage image, until ctx is done.
func (m *diskMonitor) run(ctx context.Context, jr *journal.Journal) error {
	tick := time.NewTicker(capacityInterval)
	defer tick.Stop()
	growth := time.NewTicker(loopfs.GrowInterval)
	defer growth.Stop()
	datadir.RefillSpare(m.cfg.DataDir)
	m.remember(m.free())
	m.provide(jr.Totals().ActiveDisk)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-growth.C:
			m.keepAhead()
			continue
		case <-tick.C:
		}
		m.relax(jr.Totals().ActiveDisk, time.Now())
		m.maintain(ctx)
		datadir.RefillSpare(m.cfg.DataDir)
		now, _, err := capacityOf(m.cfg)
		if err == nil && now.DiskBytes > jr.Totals().Capacity.DiskBytes {
			m.remember(m.free())
			err = jr.RaiseCapacity(ctx, now)
		}
		if err != nil && ctx.Err() == nil {
			m.log.WarnContext(ctx, "cannot update disk capacity", slog.Any("err", err))
		}
	}
}
