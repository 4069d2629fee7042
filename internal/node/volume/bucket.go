package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/volume/backup"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// bucketDriver stores a volume like directory, and backs it up to the node's bucket.
type bucketDriver struct {
	*directory
	spec storageSpec
}

func (k *Manager) newBucketDriver(h storageSpec) (driver, error) {
	if k.cfg.Bucket == nil {
		return nil, errdefs.Conflictf("node %s has no bucket: set s3-endpoint, s3-bucket and the keys in that host's settings", k.cfg.Node)
	}
	if dir := h.Parameters["dir"]; dir != "" {
		d, err := k.allowed(dir, false)
		if err != nil {
			return nil, err
		}
		return &bucketDriver{directory: d, spec: h}, nil
	}
	return &bucketDriver{directory: &directory{manager: k, dir: k.cfg.Dir, own: true}, spec: h}, nil
}

// defaultBackups is the default number of backups of a volume.
const defaultBackups = 3

// repository returns the backup repository of a volume.
func (k *Manager) repository(id types.VolumeID, h storageSpec) *backup.Repository {
	keep := defaultBackups
	if n, err := strconv.Atoi(h.Parameters["copies"]); err == nil {
		keep = n
	}
	return &backup.Repository{Store: k.cfg.Bucket, Prefix: "volumes/" + string(id) + "/", Key: h.CopyKey, Generation: h.Generation, Keep: keep}
}

func (c *bucketDriver) prepare(ctx context.Context, id types.VolumeID, size int64, created bool) error {
	err := c.directory.prepare(ctx, id, size, created)
	if err == nil {
		c.manager.backups.watch(id, c.spec)
	}
	return err
}

// recover restores a volume from its last backup after its node was lost.
func (c *bucketDriver) recover(ctx context.Context, id types.VolumeID, size int64) (time.Time, error) {
	if err := c.release(ctx, id); err != nil {
		return time.Time{}, err
	}
	if err := c.manager.writeRecord(id, c.spec); err != nil {
		return time.Time{}, err
	}
	if err := c.directory.prepare(ctx, id, size, false); err != nil {
		return time.Time{}, err
	}
	at := filepath.Join(c.dir, string(id))
	mark := filepath.Join(at, unfinished)
	last, err := c.fill(ctx, id, mark)
	if err == nil {
		c.manager.backups.watch(id, c.spec)
		return last, finish(c.files(id))
	}
	return time.Time{}, errors.Join(fmt.Errorf("recover volume %s from its last copy: %w", id, err), c.directory.remove(context.WithoutCancel(ctx), id, false))
}

func (c *bucketDriver) fill(ctx context.Context, id types.VolumeID, mark string) (time.Time, error) {
	if err := durable.Write(mark, nil, 0o600); err != nil {
		return time.Time{}, err
	}
	files, err := c.open(ctx, id)
	if err != nil {
		return time.Time{}, err
	}
	if !c.manager.onNodeDisk(files) {
		ctx = diskclaim.Without(ctx)
	}
	last, err := c.manager.repository(id, c.spec).Restore(ctx, files, filepath.Dir(files))
	return last.Time, err
}

// release sets aside the local files of a volume that another node now owns. They may contain data that no backup has.
func (c *bucketDriver) release(_ context.Context, id types.VolumeID) error {
	c.manager.backups.forget(id)
	at := filepath.Join(c.dir, string(id))
	if err := unmountDisk(at); err != nil {
		return fmt.Errorf("unmount it: %w", err)
	}
	err := durable.Move(at, filepath.Join(c.dir, fmt.Sprintf("%s%s-%d", keptPrefix, id, time.Now().Unix())))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return ignoreGone(os.Remove(c.manager.recordFile(id)))
}

func (c *bucketDriver) remove(ctx context.Context, id types.VolumeID, keep bool) error {
	if !keep {
		if err := c.manager.dropBackups(id); err != nil {
			return err
		}
	}
	return c.directory.remove(ctx, id, keep)
}

// probe also tests the bucket, and checks that the other nodes use the same one.
func (c *bucketDriver) probe(ctx context.Context, req *agentv1.ProbeStorageRequest) (*agentv1.ProbeStorageResponse, error) {
	const dir = "volumes/probe/"
	store := c.manager.cfg.Bucket
	if req.GetForget() {
		return &agentv1.ProbeStorageResponse{}, store.Remove(ctx, dir+filepath.Base(req.GetLeave()))
	}
	if req.GetMark() != "" {
		names, err := store.List(ctx, dir+filepath.Base(req.GetMark()))
		if err == nil && len(names) == 0 {
			err = errdefs.Conflictf("node %s uses a different bucket than the other nodes: give all nodes the same s3-endpoint, s3-bucket and s3-prefix", c.manager.cfg.Node)
		}
		if err != nil {
			return nil, err
		}
	}
	if name := req.GetLeave(); name != "" {
		if err := store.Put(ctx, dir+filepath.Base(name), strings.NewReader("x"), 1, nil); err != nil {
			return nil, err
		}
	}
	return c.directory.probe(ctx, req)
}
