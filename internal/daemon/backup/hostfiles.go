package backup

import (
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// createdFile is in the data directory, and outlives a purge.
const createdFile = "restored.json"

// created lists what restores have created outside the data directory.
type created struct {
	// Files maps each path to the SHA-256 of its content.
	Files map[string]string `json:"files"`
	Dirs  []string          `json:"directories,omitempty"`
}

func readCreated(dataDir string) (created, error) {
	c := created{Files: map[string]string{}}
	text, err := os.ReadFile(filepath.Join(dataDir, createdFile)) //nolint:gosec // our own file
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	if err != nil {
		return c, fmt.Errorf("read %s: %w", filepath.Join(dataDir, createdFile), err)
	}
	return c, nil
}

func digestOf(content []byte) string { return fmt.Sprintf("%x", sha256.Sum256(content)) }

// createHostFile records a file and its missing directories, and then creates them.
func createHostFile(dataDir, path string, content []byte, mode os.FileMode) error {
	c, err := readCreated(dataDir)
	if err != nil {
		return err
	}
	c.Files[path] = digestOf(content)
	for dir := filepath.Dir(path); ; dir = filepath.Dir(dir) {
		if _, err := os.Lstat(dir); !errors.Is(err, fs.ErrNotExist) {
			break
		}
		c.Dirs = append(c.Dirs, dir)
	}
	text, err := json.Marshal(c)
	if err != nil {
		return err
	}
	if err := durable.Write(filepath.Join(dataDir, createdFile), text, 0o600); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil { //nolint:gosec // like /etc; the file has its own mode
		return err
	}
	return durable.Write(path, content, mode)
}

// RestoredFiles returns the files outside the data directory that restores have created, and that still exist. changed are those that
// have another content now, such as a new passphrase. No backup may have that content.
func RestoredFiles(dataDir string) (unchanged, changed []string, err error) {
	c, err := readCreated(dataDir)
	for _, path := range slices.Sorted(maps.Keys(c.Files)) {
		switch content, err := os.ReadFile(path); { //nolint:gosec // only compared
		case errors.Is(err, fs.ErrNotExist):
		case err == nil && digestOf(content) == c.Files[path]:
			unchanged = append(unchanged, path)
		default:
			changed = append(changed, path)
		}
	}
	return unchanged, changed, err
}

// RemoveRestoredFiles deletes the unchanged files of RestoredFiles, their empty directories, and the record. It returns the changed files.
func RemoveRestoredFiles(dataDir string) (changed []string, err error) {
	unchanged, changed, err := RestoredFiles(dataDir)
	for _, path := range unchanged {
		err = errors.Join(err, os.Remove(path))
	}
	if err != nil {
		return changed, err
	}
	c, err := readCreated(dataDir)
	for _, dir := range slices.Backward(slices.Sorted(slices.Values(c.Dirs))) {
		_ = os.Remove(dir) // stays if it has other files
	}
	record := filepath.Join(dataDir, createdFile)
	return changed, errors.Join(err, os.RemoveAll(record), durable.RemoveLeftovers(record))
}
