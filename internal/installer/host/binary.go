package host

import (
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// isForeignBinary reports whether a file exists and is not any version of Cloister.
func isForeignBinary(name string) bool {
	if _, err := os.Stat(name); errors.Is(err, os.ErrNotExist) {
		return false
	}
	info, err := buildinfo.ReadFile(name)
	return err != nil || info.Path != upgrade.MainPackage
}

// backupPath returns the backup path for an unrelated binary that the installer replaces.
func backupPath(name string) string { return name + ".before" }

// checkBinary fails if the installation would replace an unrelated binary.
func checkBinary(name string) []preflight.Finding {
	if !isForeignBinary(name) {
		return nil
	}
	return []preflight.Finding{{
		Check: "program", Level: preflight.LevelFail, Detail: name + " exists and is not a Cloister binary",
		Remedy: "move it away, or use --ignore program to rename it to " + backupPath(name),
	}}
}

// backUpForeign backs up an unrelated binary that is about to be replaced.
func backUpForeign(name string) error {
	if !isForeignBinary(name) {
		return nil
	}
	if _, err := os.Lstat(backupPath(name)); err == nil {
		return fmt.Errorf("%s is not a Cloister binary, and its backup name %s is taken: move one of them away", name, backupPath(name))
	}
	return durable.Move(name, backupPath(name))
}

// leftovers returns what a removal has left: files in the data directory, and a binary that predates the installation.
func leftovers(dataDir, program string) []string {
	var out []string
	entries, _ := os.ReadDir(dataDir) // usually deleted
	for _, e := range entries {
		if e.Name() != "lost+found" {
			out = append(out, filepath.Join(dataDir, e.Name()))
		}
	}
	for _, name := range []string{program, backupPath(program)} {
		if _, err := os.Stat(name); err == nil {
			out = append(out, name)
		}
	}
	return out
}
