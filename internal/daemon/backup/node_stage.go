package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/volume"
)

// Paths in the node's directory.
const (
	// nodeCopyDir has the copy of the node's data while a backup is written.
	nodeCopyDir = "backup-staging"
	journalFile = "journal.db"
	volumesDir  = "volumes"
	vmsDir      = "vms"
)

// maxOmitted keeps the list of omitted volumes within maxManifest.
const maxOmitted = 20

// Node is the running node of a server's host.
type Node struct {
	Journal interface {
		CopyTo(ctx context.Context, path string) error
	}
	Agent interface {
		BackUpVolumes(ctx context.Context, dir string, first func() error) error
	}
	VMs interface {
		BackUp(ctx context.Context, dir string) error
	}
	// Storage and StorageSize are the settings of those names.
	Storage     string
	StorageSize int64
}

// stage copies the data in the node's directory to dir, where it does not change while the backup is written.
func (n *Node) stage(ctx context.Context, from, dir string) (*NodeData, error) {
	if err := errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700)); err != nil {
		return nil, err
	}
	if err := checkSpace(from, dir); err != nil {
		return nil, err
	}
	err := n.Agent.BackUpVolumes(ctx, filepath.Join(dir, volumesDir), func() error {
		// The journal may refer to what is deleted after its copy, and to what was created just before.
		return errors.Join(linkImmutable(from, dir), n.Journal.CopyTo(ctx, filepath.Join(dir, journalFile)), linkImmutable(from, dir))
	})
	omitted, incomplete := errors.AsType[volume.OmittedError](err)
	if more := len(omitted) - maxOmitted; more > 0 {
		omitted = append(omitted[:maxOmitted], fmt.Sprintf("%d more volumes, which the daemon's log names", more))
	}
	if err == nil || incomplete {
		err = errors.Join(n.VMs.BackUp(ctx, filepath.Join(dir, vmsDir)), linkImmutable(from, dir))
	}
	if err != nil {
		return nil, fmt.Errorf("copy the node's data: %w", err)
	}
	return &NodeData{Bytes: diskUsage(dir), Omitted: omitted, Storage: n.Storage, StorageSize: n.StorageSize}, nil
}

// checkSpace rejects copies that would fill the disk. Reflinks need no space.
func checkSpace(from, dir string) error {
	if sparse.ProbeReflink(dir, "probe-") == nil {
		return nil
	}
	need := diskUsage(filepath.Join(from, volumesDir)) + diskUsage(filepath.Join(from, vmsDir))
	free, err := hoststat.FreeBytes(dir)
	if err == nil && need > free {
		err = errdefs.Exhaustedf("%s has no reflinks, so the backup needs %s there for a copy of the volumes and VM disks, and %s are free: free space, or run `cloister migrate-storage`",
			from, types.FormatBytes(need), types.FormatBytes(free))
	}
	return err
}

// diskUsage returns the bytes of the files in a tree, as far as it can read them. It counts hard links once, and skips mounts.
func diskUsage(dir string) (bytes int64) {
	var top syscall.Stat_t
	_ = syscall.Stat(dir, &top) // the walk fails too
	seen := map[uint64]bool{}
	_ = filepath.WalkDir(dir, func(path string, e fs.DirEntry, _ error) error {
		var st syscall.Stat_t
		switch exists := syscall.Lstat(path, &st) == nil; {
		case !exists || seen[st.Ino]:
		case st.Dev != top.Dev && e.IsDir():
			return fs.SkipDir
		default:
			bytes += st.Blocks * 512
			if st.Nlink > 1 {
				seen[st.Ino] = true
			}
		}
		return nil
	})
	return bytes
}

// linkImmutable hard-links the checkpoints, images and binaries that dir lacks. Each appears and disappears by a rename, and its files never
// change. Names with a leading dot are incomplete.
func linkImmutable(from, dir string) error {
	for _, store := range []string{"snapshots", "images/images", "vms/images", "bin"} {
		entries, err := os.ReadDir(filepath.Join(from, store))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err = errors.Join(err, os.MkdirAll(filepath.Join(dir, store), 0o700)); err != nil {
			return err
		}
		for _, e := range entries {
			source, target := filepath.Join(from, store, e.Name()), filepath.Join(dir, store, e.Name())
			if _, err := os.Lstat(target); err == nil || strings.HasPrefix(e.Name(), ".") {
				continue
			}
			err := linkTree(source, target)
			if _, gone := os.Lstat(source); errors.Is(gone, fs.ErrNotExist) {
				err = os.RemoveAll(target)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func linkTree(from, to string) error {
	return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		target := to + strings.TrimPrefix(path, from)
		if !e.IsDir() {
			return os.Link(path, target) //nolint:gosec // only root can write to the node's directory
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		return os.Mkdir(target, info.Mode().Perm()) //nolint:gosec // likewise
	})
}
