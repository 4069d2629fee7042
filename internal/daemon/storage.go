package daemon

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/node/volume"
	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
)

func storageSettings(cfg *config.Config) loopfs.Settings {
	return loopfs.Settings{DataDir: cfg.DataDir, Mode: cfg.Storage, Size: int64(cfg.StorageSize)}
}

// openStorage prepares the node's directory.
func (env *environment) openStorage(ctx context.Context) error {
	if err := loopfs.Prepare(ctx, storageSettings(env.cfg), env.log, func() { env.notify(Event{Step: "creating the storage image"}) }); err != nil {
		return err
	}
	return datadir.CheckExecutable(env.path("node"), "data-dir")
}

// noexecFindings reports a node directory from which no program can run. A storage image has its own mount options.
func noexecFindings(cfg *config.Config) []preflight.Finding {
	err := datadir.CheckExecutable(filepath.Join(cfg.DataDir, "node"), "data-dir")
	if err == nil || cfg.ServerOnly || loopfs.Wanted(storageSettings(cfg)) {
		return nil
	}
	detail, remedy, _ := strings.Cut(err.Error(), "; ")
	return []preflight.Finding{{Check: "file system", Level: preflight.LevelFail, Detail: detail, Remedy: remedy}}
}

// storageMounts returns the directory in which network file systems are mounted. It is outside the data directory, so that deleting that
// directory cannot delete remote files. Each data directory has its own.
func storageMounts(dataDir string) string {
	sum := sha256.Sum256([]byte(filepath.Join(dataDir, "node", "volumes")))
	return filepath.Join("/run/cloister/volumes", hex.EncodeToString(sum[:6]))
}

// storageClients reports which client packages for network storage are installed, and whether a configured class or an existing volume
// needs them.
func storageClients(cfg *config.Config) []preflight.StorageClient {
	used := volume.Drivers(filepath.Join(cfg.DataDir, "node", "volumes"))
	classes, _ := cfg.Classes() // validated when the settings were loaded
	for _, c := range classes {
		used = append(used, c.Driver)
	}
	var out []preflight.StorageClient
	for _, d := range []types.StorageDriver{types.StorageNFS, types.StorageCeph, types.StorageGluster} {
		c := preflight.StorageClient{Driver: string(d), Needed: slices.Contains(used, d)}
		for _, program := range netfs.Clients() {
			if program.Driver == d && !program.Installed() {
				c.Remedy = program.Remedy()
			}
		}
		out = append(out, c)
	}
	return out
}
