package durable

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/lib/sourcetest"
)

// After a power failure, a new name can be missing, or refer to a file without its content.
func TestFilesArePublishedDurably(t *testing.T) {
	(&sourcetest.Rule{
		Dirs:  []string{"cli", "core", "daemon", "engine", "image", "installer", "node", "proxy", "rpc", "server"},
		Calls: `^(os|unix|[\w.]*[rR]oot)\.((Rename|Link)\w*\(|WriteFile\([^"])`, Exceptions: "testdata/unsynced.txt", Advice: "use package durable",
	}).Check(t)
}
