package daemon

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

const (
	spareBytes = 16 << 20
	// spareStep is the part that one release frees, because a guest may fill the disk again. XFS needs about 300 KiB to create a file.
	spareStep = 1 << 20
)

// spareFile is the path of a file that reserves disk space. A node with a full disk needs a few small files to start, and to move its
// sandboxes away. The methods ignore errors, because the operation that lacks space reports it.
type spareFile string

func (s spareFile) freeBytes() int64 {
	free, _ := loopfs.FreeBytes(filepath.Dir(string(s)))
	return free
}

// refill allocates the whole file, unless the disk is nearly full.
func (s spareFile) refill() {
	if s.freeBytes() < 2*spareBytes {
		return
	}
	if f, err := os.OpenFile(string(s), os.O_WRONLY|os.O_CREATE, 0o600); err == nil {
		_ = unix.Fallocate(int(f.Fd()), 0, 0, spareBytes)
		_ = f.Close()
	}
}

// release frees a part of the file if the disk is full.
func (s spareFile) release() {
	if s.freeBytes() >= spareStep {
		return
	}
	f, err := os.OpenFile(string(s), os.O_WRONLY, 0)
	if err != nil {
		return
	}
	if info, err := f.Stat(); err == nil {
		_ = f.Truncate(max(0, info.Size()-spareStep))
		_ = f.Sync() // ext4 reuses freed blocks only after a commit
	}
	_ = f.Close()
}
