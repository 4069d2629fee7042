package pressure

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
	"github.com/cloister-dev/cloister/internal/node/hostinfo"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
)

// DiskConfig describes a node's disk.
type DiskConfig struct {
	// Node is the node's name in errors.
	Node    string
	Storage loopfs.Settings
	// ScratchDir is a directory on the file system that stores what guests write.
	ScratchDir string
	// Reserve is the setting reserved-disk, in bytes. With 0, every write is admitted.
	Reserve int64
	// Meter replaces the measurements of the file system in tests. It may be nil.
	Meter Meter
	Log   *slog.Logger
}

// Meter measures a node's disk. It counts the space that a storage image can grow by as free.
type Meter interface {
	// Free returns how many bytes the node can still write, including the reserve.
	Free() (int64, error)
	// Used returns the used fraction.
	Used() float64
}

type fileSystem struct{ *DiskConfig }

func (f fileSystem) Free() (int64, error) { return loopfs.FreeForNode(f.Storage) }

func (f fileSystem) Used() float64 {
	return hostinfo.DiskShare(f.ScratchDir, loopfs.Growable(f.Storage), loopfs.Returned(f.Storage.DataDir))
}

// Disk measures a node's disk space, grows its storage image, and admits writes.
type Disk struct {
	*Ledger

	cfg DiskConfig
	// dir is the node's directory, at which a storage image is mounted.
	dir string
	// full is true if the last call of Pressure found too little space.
	full atomic.Bool
	// reflinks is set once the file system is known to support them.
	reflinks atomic.Bool
	growth   growth
}

// NewDisk returns the disk of a node. It does no I/O.
func NewDisk(cfg DiskConfig) *Disk {
	d := &Disk{cfg: cfg, dir: filepath.Join(cfg.Storage.DataDir, "node")}
	if cfg.Meter == nil {
		d.cfg.Meter = fileSystem{&d.cfg}
	}
	d.Ledger = newLedger(d.Level, func(detail string) error {
		return rejectedError{errdefs.Exhaustedf("node %s is low on disk space: %s; delete sandboxes, snapshots, templates or files of volumes, or lower reserved-disk",
			cfg.Node, detail)}
	})
	return d
}

// rejectedError is an ErrExhausted that also matches ENOSPC, so that code which handles a full disk handles it too.
type rejectedError struct{ error }

func (e rejectedError) Unwrap() []error { return []error{e.error, syscall.ENOSPC} }

// IsRejected reports whether a Disk has rejected a claim, as opposed to a write that has failed on a full disk.
func IsRejected(err error) bool { return errors.As(err, &rejectedError{}) }

// WithClaim returns a context whose writes are admitted for a project, until release is called.
func (d *Disk) WithClaim(ctx context.Context, p types.Project) (inner context.Context, release func()) {
	c := d.Claim(Request{Operation: Write, Project: p})
	return diskclaim.With(ctx, c), c.Release
}

// Level returns the free space and the reserve. After an error, it returns the zero Level.
func (d *Disk) Level() Level {
	free, err := d.cfg.Meter.Free()
	if err != nil {
		return Level{}
	}
	return Level{Free: free, Floor: d.cfg.Reserve}
}

// Free returns the free space in bytes, including the reserve.
func (d *Disk) Free() int64 { return d.Level().Free }

// Used returns the used fraction of the disk.
func (d *Disk) Used() float64 { return d.cfg.Meter.Used() }

// Size returns the size of the disk in bytes, with a storage image at its largest and without the blocks reserved for root.
func (d *Disk) Size() int64 {
	space, _ := hoststat.Disk(d.cfg.ScratchDir) // an unreadable size is reported as 0
	return space.Used + space.Free + d.Growable() - loopfs.Returned(d.cfg.Storage.DataDir)
}

// Available returns how many more bytes may be allocated in a directory. On the disk of the data directory, that excludes the reserve.
func (d *Disk) Available(dir string) (int64, error) {
	free, err := hoststat.FreeBytes(dir)
	switch {
	case err != nil:
	case sameFileSystem(dir, d.dir):
		free, err = d.cfg.Meter.Free()
	case !sameFileSystem(dir, d.cfg.Storage.DataDir):
		return free, nil
	}
	return free - d.cfg.Reserve, err
}

func sameFileSystem(a, b string) bool {
	var one, two unix.Stat_t
	return unix.Stat(a, &one) == nil && unix.Stat(b, &two) == nil && one.Dev == two.Dev
}

// Pressure returns why the node has too little space for new sandboxes, or "". Because disk is overcommitted, guests can write more than
// was free when they were admitted.
func (d *Disk) Pressure() string {
	l := d.Level()
	full := l.Short() || d.full.Load() && !l.Recovered()
	if d.full.Store(full); !full {
		return ""
	}
	where, relation := d.cfg.Storage.DataDir, "less than"
	if d.cfg.Storage.Size > 0 {
		where += " within storage-size"
	}
	if !l.Short() {
		relation = "not yet 10% more than"
	}
	return fmt.Sprintf("%s free on the disk of %s, %s reserved-disk (%s)", types.FormatSize(l.Free), where, relation, types.FormatSize(l.Floor))
}

// PressureOn is Pressure for one project. It returns "" if the project may use the reserve.
func (d *Disk) PressureOn(p types.Project) string {
	if why := d.Pressure(); why != "" && d.decideStart(Request{Project: p}) == rejected {
		return why
	}
	return ""
}

// CopySize estimates the space for a copy of a guest's files.
func (d *Disk) CopySize(bytes int64) int64 {
	const unshared, metadataShare = 4 << 20, 64 // what is copied despite reflinks
	if bytes <= unshared {
		return bytes
	}
	if !d.reflinks.Load() && sparse.ProbeReflink(d.cfg.ScratchDir, "probe-") != nil { // a failure is not final: the disk may be full
		return bytes
	}
	d.reflinks.Store(true)
	return min(bytes, unshared+bytes/metadataShare)
}
