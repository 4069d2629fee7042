package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/maintenance"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// ledger is the file in the data directory that lists the files that the installer created outside it.
func (w *worker) ledger() string { return filepath.Join(w.cfg.DataDir, "installed.json") }

// roster is the server's list of the hosts that the installer joined. It is in the directory that a backup contains.
func (w *worker) roster() string {
	return filepath.Join(w.cfg.DataDir, "server", "installed-members.json")
}

// oldRoster is the roster's path in version 0.2.
func (w *worker) oldRoster() string { return filepath.Join(w.cfg.DataDir, "installed-members.json") }

func (w *worker) readRoster() ([]string, error) {
	if _, err := os.Stat(w.roster()); err != nil {
		return readNames(w.oldRoster())
	}
	return readNames(w.roster())
}

// addToRoster adds hosts that are about to join to the roster.
func (w *worker) addToRoster(names []string) error {
	all, err := w.readRoster()
	if err != nil {
		return err
	}
	all = append(all, names...)
	slices.Sort(all)
	return writeNames(w.roster(), slices.Compact(all))
}

// removeFromRoster deletes a removed host from the roster, because it may rejoin without the installer.
func (w *worker) removeFromRoster(name string) error {
	all, err := w.readRoster()
	if err != nil {
		return err
	}
	return writeNames(w.roster(), slices.DeleteFunc(all, func(n string) bool { return n == name }))
}

func (w *worker) createdFiles() ([]string, error) { return readNames(w.ledger()) }

func writeNames(file string, names []string) error {
	text, err := json.Marshal(names)
	if err != nil {
		return err
	}
	return durable.Write(file, text, 0o600)
}

func readNames(file string) ([]string, error) {
	text, err := os.ReadFile(file) //nolint:gosec // one of two files of ours
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	var out []string
	if err == nil {
		err = json.Unmarshal(text, &out)
	}
	return out, err
}

// recordFile adds a file to the ledger before it is written, unless the file already exists and is not the installer's.
func (w *worker) recordFile(name string) error {
	all, err := w.createdFiles()
	if err != nil || slices.Contains(all, name) {
		return err
	}
	if _, err := os.Stat(name); err == nil && name != w.settingsFile() {
		return nil // replaced, and not ours to remove
	}
	text, err := json.Marshal(append(all, name))
	if err != nil {
		return err
	}
	if err := os.MkdirAll(w.cfg.DataDir, 0o700); err != nil {
		return err
	}
	return durable.Write(w.ledger(), text, 0o600)
}

// remove takes the host out of its cluster and deletes everything that the installer created, starting with a colocated proxy. It fails in
// the same cases as `cloister leave`.
func (w *worker) remove(ctx context.Context) error {
	if err := w.checkIdle(ctx); err != nil || w.request.Check {
		return err
	}
	proxy, err := w.colocatedProxy()
	if err != nil {
		return err
	}
	if proxy != nil {
		if err := proxy.removeOwn(ctx); err != nil {
			return err
		}
	}
	return w.removeOwn(ctx)
}

func (w *worker) removeOwn(ctx context.Context) error {
	made, err := w.createdFiles()
	if err != nil {
		return err
	}
	if slices.Contains(made, nfsUnitFile) {
		if err := datadir.CheckNoMountsBelow(w.nfsDir()); err != nil {
			return err
		}
	}
	if err := maintenance.Disband(ctx, w.cfg, w.request.Force); err != nil {
		return err
	}
	w.progress("removing sandboxes, data and settings")
	self, err := os.Executable()
	if err != nil {
		return err
	}
	purge := exec.CommandContext(ctx, self, "down", "--purge", "--force", "--data-dir", w.cfg.DataDir) //nolint:gosec // this binary
	if said, err := purge.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(string(said)))
	}
	if err := w.checkNoNode(); err != nil {
		return err
	}
	changed, err := w.removeFiles(made)
	if err != nil {
		return err
	}
	if err := w.removeDirectories(ctx, made); err != nil {
		return err
	}
	_ = os.Remove(w.cfg.DataDir) // fails if it contains other files
	if !w.request.Colocated {    // the binary belongs to the node
		w.left = append(leftovers(w.cfg.DataDir, installer.BinaryPath), changed...)
	}
	return verifyRemoval(w.cfg.DataDir, made)
}

// checkNoNode fails if a node that the purge does not know, such as one of 0.6 whose data is lost, still has this host's guest addresses.
func (w *worker) checkNoNode() error {
	found, _ := guestnet.Conflicts(guestnet.ForGuests, w.cfg.Range(), "") // a host without nftables has no node
	if i := slices.IndexFunc(found, func(c guestnet.Conflict) bool { return c.Kind == "node" }); i >= 0 && !w.request.Colocated {
		return fmt.Errorf("not removed: %s, and its guests may still run: run `cloister down --purge` on that node's data directory, or reboot if that is lost", found[i].Text)
	}
	return nil
}

// removeFiles deletes the files in made, those of restores, and what interrupted writes have left. It returns
// the restored files that it leaves, because the operator has changed them.
func (w *worker) removeFiles(made []string) (changed []string, err error) {
	var all []string
	for _, name := range made {
		all = append(all, name, name+partialSuffix)
	}
	if !w.request.Colocated {
		all = append(all, upgrade.TemporaryFiles(installer.BinaryPath)...)
	}
	for _, name := range append(all, w.oldRoster(), w.lockFile(), w.ledger()) {
		if _, err := os.Lstat(name); err == nil { // on a read-only file system, even the deletion of a missing file fails
			if err := os.Remove(name); err != nil {
				return nil, err
			}
		}
		if err := durable.RemoveLeftovers(name); err != nil {
			return nil, err
		}
	}
	return backup.RemoveRestoredFiles(w.cfg.DataDir)
}

// removeDirectories deletes the directories that belong to the files in made, and reloads systemd's units.
func (w *worker) removeDirectories(ctx context.Context, made []string) error {
	var err error
	if slices.Contains(made, nfsUnitFile) {
		err = os.RemoveAll(w.nfsDir())
	}
	if !w.request.Colocated {
		_ = os.Remove(filepath.Dir(config.DataDirFile)) // stays if it has the operator's files
	}
	if slices.Contains(made, w.unitFile()) && systemd.Available() {
		err = errors.Join(err, systemd.Systemctl(ctx, "daemon-reload"))
	}
	return err
}

// verifyRemoval verifies a removal.
func verifyRemoval(dataDir string, made []string) error {
	var left []string
	for _, name := range made {
		if _, err := os.Stat(name); err == nil {
			left = append(left, name)
		}
	}
	if standing, err := join.ReadState(dataDir); err != nil || standing.Running || standing.Role != "" {
		left = append(left, "a daemon")
	}
	if len(left) > 0 {
		return fmt.Errorf("not removed: %s", strings.Join(left, ", "))
	}
	return nil
}
