package volume

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/sandbox"
	"github.com/cloister-dev/cloister/internal/volume/remote"
)

// Purge ends what a machine has of volumes, before its data directory is removed: disks are unmounted, programs detach theirs, and the files of volumes that are this machine's in other
// directories are deleted, or kept, as their class says. Those that other machines reach too stay as they are, and what is in the bucket.
// It comes after remote.Forget, as block devices are given up only once they are unmounted.
func Purge(ctx context.Context, cfg Config) error {
	k := New(cfg)
	notes, _ := filepath.Glob(k.noteFile("*")) // fails for a bad pattern alone
	var failed []error
	for _, note := range notes {
		id := sandbox.VolumeID(strings.TrimSuffix(filepath.Base(note), filepath.Ext(note)))
		h, err := k.noted(id)
		if err == nil {
			err = k.purge(ctx, id, h)
		}
		if err != nil {
			failed = append(failed, err)
		}
	}
	k.sweep(ctx)
	return errors.Join(append(failed, Unmount(cfg.Dir))...)
}

func (k *Keeper) purge(ctx context.Context, id sandbox.VolumeID, h how) error {
	if pool := h.Parameters["pool"]; h.Driver == sandbox.StorageCeph && pool != "" {
		if err := remote.Detach(ctx, pool, string(id)); err != nil {
			k.cfg.Log.WarnContext(ctx, "block device of a volume is left", slog.String("image", pool+"/"+string(id)), slog.Any("err", err))
		}
		return nil
	}
	if h.Driver == sandbox.StorageExec {
		d, err := k.plugin(h)
		if err == nil {
			err = d.release(ctx, id)
		}
		if err != nil {
			k.cfg.Log.WarnContext(ctx, "a volume may be left attached", slog.String("volume_id", string(id)), slog.Any("err", err))
		}
		return nil
	}
	dir := h.Parameters["dir"]
	if dir == "" {
		return nil
	}
	d := &directory{keeper: k, dir: filepath.Clean(dir), own: true} // own: what is not there is gone
	if h.Driver == sandbox.StoragePath || h.Reclaim == "" {         // noted by a version that did not say
		if at := filepath.Join(d.dir, string(id)); exists(at) { // its making may have failed
			k.cfg.Log.WarnContext(ctx, "files of a volume are left", slog.String("path", at))
		}
		return unmountDisk(filepath.Join(d.dir, string(id)))
	}
	if _, err := os.Stat(d.dir); err != nil {
		return ignoreGone(err)
	}
	return d.remove(ctx, id, h.Reclaim == sandbox.ReclaimKeep)
}
