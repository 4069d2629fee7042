package datadir

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/spare"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// A node with a full disk needs a few small files to start, and to move its sandboxes away.
const (
	spareBytes = 16 << 20
	// spareStep is the part that one release frees, because a guest may fill the disk again.
	spareStep = 1 << 20
)

// RefillSpare reserves the node's spare disk space.
func RefillSpare(dir string) { spare.Refill(filepath.Join(dir, "node", "spare"), spareBytes) }

// ReleaseSpare frees a part of that space if the disk is full.
func ReleaseSpare(dir string) { spare.Release(filepath.Join(dir, "node", "spare"), spareStep) }

// Prepare creates the data directory for a start. It releases spare space, because a full XFS creates no file, not even a socket.
func Prepare(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("create data directory: %w", err)
	}
	store.ReleaseSpare(StoreDir(dir))
	ReleaseSpare(dir)
	return nil
}
