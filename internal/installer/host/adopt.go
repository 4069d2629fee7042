package host

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/installer"
)

// InstallService installs this binary and the main unit for a data directory, and enables the unit. `cloister reset` removes them.
func InstallService(ctx context.Context, cfg *config.Config) error {
	w := &worker{cfg: cfg}
	if _, same := ServiceBinary(); !same {
		if found := checkBinary(installer.BinaryPath); len(found) > 0 {
			return errors.New(installer.BinaryPath + " is not a Cloister binary: move it away")
		}
		if err := w.install(); err != nil {
			return err
		}
	}
	if cfg.DataDir != (config.Host{}).Main().DataDir {
		if err := w.write(config.DataDirFile, cfg.DataDir+"\n", 0o644); err != nil {
			return err
		}
	}
	return w.register(ctx)
}

// ServiceBinary returns the binary that the unit runs, or "" if there is none, and whether it equals this one.
func ServiceBinary() (path string, same bool) {
	for _, path := range []string{"/usr/local/sbin/cloister", installer.BinaryPath, "/usr/sbin/cloister", "/usr/bin/cloister"} { // systemd's search path
		if id := buildOf(path); id != "" {
			return path, id == buildOf("/proc/self/exe")
		}
	}
	return "", false
}

// buildOf returns a hash of the start of a binary, which contains Go's build ID. It is empty if the file cannot be read.
func buildOf(path string) string {
	f, err := os.Open(path) //nolint:gosec // a constant
	if err != nil {
		return ""
	}
	defer func() { _ = f.Close() }() // opened for reading
	sum := sha256.New()
	if _, err := io.Copy(sum, io.LimitReader(f, 64<<10)); err != nil {
		return ""
	}
	return string(sum.Sum(nil))
}

// InstalledFiles returns the files outside the data directory that an installation or a restore created.
func InstalledFiles(cfg *config.Config) []string {
	made, _ := (&worker{cfg: cfg}).createdFiles() // only for a hint
	restored, _, _ := backup.RestoredFiles(cfg.DataDir)
	return slices.Compact(slices.Sorted(slices.Values(append(made, restored...))))
}

// ForgetLastRun allows the main unit to start on an empty data directory.
func ForgetLastRun() {
	_ = os.Remove(config.LastRunFile)               // usually missing
	_ = os.Remove(filepath.Dir(config.LastRunFile)) // stays if it has other files
}
