package backup

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// chooseIdentity adapts the staged start flags and launch record, which describe the host that wrote the backup. One of the cluster's
// several servers retains its own, so that the other host can join again.
func (r *Restored) chooseIdentity(staged string, opt RestoreOptions) error {
	peer, err := store.ReadPeerFile(datadir.StoreDir(opt.DataDir))
	if r.OwnIdentity = err == nil && peer.ClusterID == r.ClusterID; r.OwnIdentity {
		if err := os.RemoveAll(filepath.Join(staged, config.StartFile)); err != nil {
			return err
		}
	} else if opt.LaunchID == 0 {
		return nil
	}
	path := filepath.Join(staged, discovery.File)
	record, err := discovery.Read(path)
	switch missing := errors.Is(err, errdefs.ErrNotFound); {
	case missing && opt.LaunchID != 0:
		return errdefs.Invalidf("--id %d: the server of this backup was not launched, so it has no ID", opt.LaunchID)
	case missing:
		return nil
	case err != nil:
		return err
	}
	own, err := discovery.Read(filepath.Join(opt.DataDir, discovery.File))
	if opt.LaunchID != 0 {
		own, err = discovery.New(opt.LaunchID, record.Key)
		own.Targets, own.Learned = record.Targets, record.Learned
	}
	if errors.Is(err, errdefs.ErrNotFound) { // this server joined with a token
		return os.Remove(path)
	}
	if err != nil {
		return err
	}
	own.Key, own.Others, own.Servers = record.Key, record.Others, record.Servers // they must match the restored store
	return own.Write(path)
}
