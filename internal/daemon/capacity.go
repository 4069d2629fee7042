package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/pressure"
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

// rememberFree records that space, unless the disk is near a shortage.
func rememberFree(cfg *config.Config, free int64) {
	if free/2 >= int64(cfg.ReservedDisk) {
		_ = durable.Write(mostFreePath(cfg), strconv.AppendInt(nil, free, 10), 0o600) // without it, a start measures again
	}
}

// newDisk returns the owner of the disk space of the node with the given name.
func newDisk(cfg *config.Config, node string, log *slog.Logger) *pressure.Disk {
	return pressure.NewDisk(pressure.DiskConfig{
		Node: node, Storage: storageSettings(cfg), ScratchDir: filepath.Join(cfg.DataDir, "node", "scratch"), Reserve: int64(cfg.ReservedDisk), Log: log,
	})
}

// reserveFindings checks the disk of the sandboxes against reserved-disk. It can be an image or a mount within the data directory's disk.
func reserveFindings(cfg *config.Config) []preflight.Finding {
	if _, err := os.Stat(datadir.JournalPath(cfg.DataDir)); err != nil { // it has no node, or its image is not mounted
		return nil
	}
	disk := newDisk(cfg, cfg.NodeName, slog.New(slog.DiscardHandler))
	f := preflight.Finding{Check: "disk reserve", Level: preflight.LevelOK, Detail: types.FormatBytes(disk.Free()) + " free for sandboxes, and reserved-disk is " + cfg.ReservedDisk.String()}
	if why := disk.Pressure(); why != "" {
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, why+": the node accepts no new sandboxes", "delete paused sandboxes, snapshots or volumes, or lower reserved-disk"
		if cfg.StorageSize > 0 {
			f.Remedy += ", or raise storage-size"
		}
	}
	return []preflight.Finding{f}
}

// capacityInterval is how often the node compares free disk space with its capacity.
const capacityInterval = 10 * time.Second

// maintainDisk raises the node's disk capacity when space is freed, and resizes the storage image, until ctx is done.
func (env *environment) maintainDisk(ctx context.Context, jr *journal.Journal) error {
	tick := time.NewTicker(capacityInterval)
	defer tick.Stop()
	growth := time.NewTicker(loopfs.GrowInterval)
	defer growth.Stop()
	datadir.RefillSpare(env.cfg.DataDir)
	rememberFree(env.cfg, env.disk.Free())
	env.disk.Provide(jr.Totals().ActiveDisk)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-growth.C:
			env.disk.GrowAhead()
			continue
		case <-tick.C:
		}
		env.disk.Maintain(ctx, jr.Totals().ActiveDisk)
		datadir.RefillSpare(env.cfg.DataDir)
		now, _, err := capacityOf(env.cfg)
		if err == nil && now.DiskBytes > jr.Totals().Capacity.DiskBytes {
			rememberFree(env.cfg, env.disk.Free())
			err = jr.RaiseCapacity(ctx, now)
		}
		if err != nil && ctx.Err() == nil {
			env.log.WarnContext(ctx, "cannot update disk capacity", slog.Any("err", err))
		}
	}
}
