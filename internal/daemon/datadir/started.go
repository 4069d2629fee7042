package datadir

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// startedPrefix starts the names of the files that list the nodes of a data directory. Like the guests, they outlast that directory, but
// not a reboot.
func startedPrefix(dir string) string {
	network, _ := os.Readlink("/proc/self/ns/net") // containers can share /run, and have their own directories at one path
	sum := sha256.Sum256([]byte(network + dir))
	return fmt.Sprintf("/run/cloister-node-%x-", sum[:6])
}

// RecordStart records that a node has started on a data directory.
func RecordStart(dir string, id types.NodeID) {
	_ = os.WriteFile(startedPrefix(dir)+string(id), nil, 0o600) // only a purge after the loss of the directory needs it
}

// ForgetStart reverts RecordStart.
func ForgetStart(dir string, id types.NodeID) {
	_ = os.Remove(startedPrefix(dir) + string(id)) // at worst, the next purge repeats its work
}

// StartedNodes returns the nodes that have started on a data directory since the host booted, also if their data is lost.
func StartedNodes(dir string) (ids []types.NodeID) {
	prefix := startedPrefix(dir)
	names, _ := filepath.Glob(prefix + "*") // the pattern is valid
	for _, name := range names {
		ids = append(ids, types.NodeID(strings.TrimPrefix(name, prefix)))
	}
	return ids
}
