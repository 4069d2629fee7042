package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon/backup/tree"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/volume"
)

// nodeRestore extracts the node's data next to its final place, which may be in the storage image.
type nodeRestore struct {
	*tree.Extractor
	dir, staging string
	disk         loopfs.Disk
	// ownsImage means that this restore has created the storage image, and has not placed data in it yet.
	ownsImage bool
}

// beginNodeRestore prepares the node's storage. It returns nil if the host already has a node's data.
func beginNodeRestore(ctx context.Context, dataDir string, data *NodeData) (_ *nodeRestore, err error) {
	log, settings := slog.New(slog.DiscardHandler), loopfs.Settings{DataDir: dataDir}
	n := &nodeRestore{dir: filepath.Join(dataDir, nodeDir), staging: filepath.Join(dataDir, nodeDir, StagingDir)}
	if n.ownsImage = !loopfs.HasImage(dataDir) && len(namesIn(n.dir)) == 0; n.ownsImage {
		settings.Mode, settings.Size = data.Storage, data.StorageSize
	}
	if n.disk, err = loopfs.Of(settings, log); err != nil {
		return nil, err
	}
	if err := loopfs.Prepare(ctx, settings, log, func() {}); err != nil {
		return nil, fmt.Errorf("prepare the node's storage: %w", err)
	}
	names := slices.DeleteFunc(namesIn(n.dir), func(name string) bool { return name == "lost+found" })
	if interrupted := slices.Contains(names, StagingDir) && !slices.Contains(names, journalFile); len(names) > 0 && !interrupted {
		return nil, nil //nolint:nilnil // see above
	}
	err = errors.Join(os.RemoveAll(n.staging), os.MkdirAll(n.staging, 0o700))
	if settings.Size = data.StorageSize; err == nil && loopfs.Growable(settings) > 0 {
		err = n.disk.Grow(ctx, data.Bytes)
	}
	if err == nil {
		n.Extractor, err = tree.NewExtractor(n.staging, nodePrefix)
	}
	if err != nil {
		return nil, errors.Join(err, n.cleanUp(ctx))
	}
	return n, nil
}

func namesIn(dir string) (names []string) {
	entries, _ := os.ReadDir(dir) // usually missing
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// place moves the extracted data into the node's directory. The journal comes last: until then, the next restore starts over.
func (n *nodeRestore) place() error {
	if err := errors.Join(n.Finish(), volume.FinishRestore(filepath.Join(n.staging, volumesDir))); err != nil {
		return err
	}
	for _, name := range append(slices.DeleteFunc(namesIn(n.staging), func(name string) bool { return name == journalFile }), journalFile) {
		target := filepath.Join(n.dir, name)
		if err := errors.Join(os.RemoveAll(target), durable.Move(filepath.Join(n.staging, name), target)); err != nil {
			return err
		}
	}
	n.ownsImage = false
	return nil
}

// cleanUp deletes what is left of the extraction. After a failure, that includes a new storage image.
func (n *nodeRestore) cleanUp(ctx context.Context) error {
	if n.Extractor != nil {
		n.Close()
	}
	if err := os.RemoveAll(n.staging); err != nil || !n.ownsImage {
		return err
	}
	return n.disk.Purge(context.WithoutCancel(ctx))
}

// HasNodeData reports whether a restore to a data directory would find the data of a node there.
func HasNodeData(dataDir string) bool {
	names := namesIn(filepath.Join(dataDir, nodeDir))
	return slices.Contains(names, journalFile) || len(names) == 0 && loopfs.HasImage(dataDir) // the image may not be mounted
}
