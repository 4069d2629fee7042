package loopfs

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/hoststat"
)

const (
	// MinHeadroom is the default size of a sandbox's disk. The headroom is the free space in bytes that a growing image keeps. It is all
	// that guests can allocate at once, or write while the daemon is down.
	MinHeadroom = 10 << 30
	// MaxHeadroom limits the time for which one growth blocks the image's writes.
	MaxHeadroom = 512 << 30
	// initialBytes is the smallest size of a new image on a disk with enough space. On a large disk, it has 1/maxGrowth of the space, up
	// to maxInitial. Growth retains the size of XFS's allocation groups, and hundreds of them slow it down.
	initialBytes, maxInitial = 12 << 30, MaxHeadroom
	maxGrowth                = 10
	// growthUnit is the granularity of sizes, in bytes.
	growthUnit = 64 << 20

	// GrowInterval is how often Grow must be called to stay ahead of the guests' writes.
	GrowInterval = time.Second
)

// Grow enlarges the mounted image until need bytes and the headroom are free in it, as far as the host's disk allows. It allocates the
// new space before XFS can use it, so a full host disk loses no write.
//
// Preconditions: Growable is positive, and no Shrink, Reserve or other Grow is in progress.
func (s Disk) Grow(ctx context.Context, need int64) error {
	more, err := s.shortfall(need)
	if err != nil || more == 0 {
		return err
	}
	if err := s.deflate(more); err != nil {
		return fmt.Errorf("grow %s: %w", s.image, err)
	}
	if more, err = s.shortfall(need); err != nil || more == 0 {
		return err
	}
	if err := s.fillFile(ctx); err != nil { // completes an interrupted growth, so that failures do not add up
		return err
	}
	if more, err = s.shortfall(need); err != nil || more == 0 {
		return err
	}
	size, _ := measure(s.image)
	f, err := os.OpenFile(s.image, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	if err := errors.Join(unix.Fallocate(int(f.Fd()), 0, size, more), f.Sync(), f.Close()); err != nil {
		return fmt.Errorf("grow %s: %w", s.image, err)
	}
	if err := s.fillFile(ctx); err != nil {
		return err
	}
	s.log.InfoContext(ctx, "storage image grown", slog.String("path", s.image), slog.Int64("bytes", size+more))
	return nil
}

func (s Disk) shortfall(need int64) (int64, error) {
	inside, err := hoststat.FreeBytes(s.node)
	return growth(inside, Growable(Settings{DataDir: filepath.Dir(s.image)}), need, s.headroom), err
}

// growth returns by how many bytes an image must grow. inside is free in the image, and outside on the host's disk. Beyond need, the image
// takes at most about half of what is left, because the server's files are outside it.
func growth(inside, outside, need, headroom int64) int64 {
	keep := min(max(MinHeadroom, headroom), max(0, inside+outside-need)/2)
	if inside >= need+keep {
		return 0
	}
	more := need + keep - inside + min(keep, MinHeadroom)/8 + need/32 // a margin for later writes, and one for XFS's metadata
	return min(more/growthUnit+1, outside/growthUnit) * growthUnit
}

// Growable returns the bytes by which a data directory's image can still grow. It is 0 without an image, for one of a fixed size, and for
// one with holes.
func Growable(cfg Settings) int64 {
	if cfg.Size != 0 || !HasImage(cfg.DataDir) || exposed(cfg.DataDir) > 0 {
		return 0
	}
	free, _ := hoststat.FreeBytes(cfg.DataDir) // 0 after an error
	return max(0, free-hostSpare)
}

// FreeForNode returns how many bytes the node can still write, including what its image can grow by. A sparse image may report more free
// space than the disk below it has.
func FreeForNode(cfg Settings) (int64, error) {
	below, err := hoststat.FreeBytes(cfg.DataDir)
	if err != nil {
		return 0, err
	}
	in, err := hoststat.FreeBytes(filepath.Join(cfg.DataDir, "node"))
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return below, nil
	case err != nil:
		return 0, err
	}
	if exposed(cfg.DataDir) > 0 {
		return min(in, below), nil
	}
	return in + Growable(cfg), nil // an allocated image, a plain directory, or a disk that the administrator mounted there
}
