package volume

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// An upload is written to a temporary file next to its target. A record in the node's own directory names that file while it may exist, so
// that the next process can delete it after a crash without guessing from names in the volume. The record is called VOLUME.TOKEN.upload and
// contains a directory of the volume.

const (
	partialPrefix = ".upload-"
	recordSuffix  = ".upload"
)

// partials names the temporary files of one request, which has one at a time.
type partials struct {
	record, token string
	// dir is the record's content. It is empty while there is no record.
	dir string
}

func (k *Manager) newPartials(id types.VolumeID) *partials {
	token := rand.Text()
	return &partials{record: filepath.Join(k.cfg.Dir, string(id)+"."+token+recordSuffix), token: token}
}

// in returns the name for a temporary file in a directory of the volume, once that is recorded.
func (p *partials) in(dir string) string {
	if dir != p.dir {
		p.dir = dir
		_ = os.WriteFile(p.record, []byte(dir), 0o600) // a full node disk must not block uploads to other disks
	}
	return partialPrefix + p.token
}

// close deletes the record.
func (p *partials) close() {
	if p.dir != "" {
		_ = os.Remove(p.record) // otherwise the next process deletes it
	}
}

// findPartials returns the records that an earlier process has left, by volume.
func findPartials(dir string) map[types.VolumeID][]string {
	out := map[types.VolumeID][]string{}
	entries, _ := os.ReadDir(dir) // there may be none
	for _, e := range entries {
		if id, _, _ := strings.Cut(e.Name(), "."); strings.HasSuffix(e.Name(), recordSuffix) {
			out[types.VolumeID(id)] = append(out[types.VolumeID(id)], filepath.Join(dir, e.Name()))
		}
	}
	return out
}

// takePartials returns the records of a volume's interrupted uploads, once.
func (k *Manager) takePartials(id types.VolumeID) []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	records := k.partials[id]
	delete(k.partials, id)
	return records
}

// dropPartials deletes what interrupted uploads have left in a volume. What fails is retried after the next start.
func (k *Manager) dropPartials(ctx context.Context, id types.VolumeID, files string) {
	for _, record := range k.takePartials(id) {
		if err := dropPartial(record, files); err != nil {
			k.cfg.Log.WarnContext(ctx, "interrupted upload not deleted", slog.String("volume_id", string(id)), slog.Any("err", err))
		}
	}
}

func dropPartial(record, files string) error {
	dir, err := os.ReadFile(record) //nolint:gosec // our own directory
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(files)
	if err != nil {
		return err
	}
	defer func() { _ = root.Close() }() // only used for lookups
	_, token, _ := strings.Cut(strings.TrimSuffix(filepath.Base(record), recordSuffix), ".")
	if err := ignoreGone(root.Remove(path.Join(string(dir), partialPrefix+token))); err != nil {
		return err
	}
	return os.Remove(record)
}

// sweepPartials opens the volumes with interrupted uploads, which deletes those. Block devices and plugin volumes wait for their next use: opening
// one could take it from another node.
func (k *Manager) sweepPartials(ctx context.Context) {
	for id := range findPartials(k.cfg.Dir) {
		d, err := k.recordedDriver(id)
		switch d.(type) {
		case *rbdDriver, *plugin, *hostDriver:
			continue
		}
		if err == nil {
			_, err = k.Files(ctx, id)
		}
		if errors.Is(err, errdefs.ErrNotFound) && !exists(k.recordFile(id)) { // the volume was removed
			for _, record := range k.takePartials(id) {
				_ = os.Remove(record) // otherwise the next process deletes it
			}
		}
	}
}
