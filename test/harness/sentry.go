package harness

import (
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
)

// linkSentry gives a new node a hard link to the sentry that `make build` embedded, so that the node does not unpack it.
// A Daemon and an installed host still unpack theirs, and so does a host for which the link fails.
func (m *Machine) linkSentry(args []string) {
	line := " " + strings.Join(args, " ") + " "
	hasNode := slices.Contains([]string{"up", "node"}, args[0]) || args[0] == "join" && strings.Contains(line, " --role node ")
	plainStorage := os.Getenv("CLOISTER_STORAGE") == "dir" && !strings.Contains(line, " --storage") //nolint:forbidigo // a setting of the tests
	if !hasNode || !plainStorage || m.lab.disk != "" || m.binary != filepath.Join(Root(), "bin", "cloister") {
		return
	}
	const digestLen = 16
	digest, err := os.ReadFile(filepath.Join(Root(), "internal/engine/gvisor/sentry/bin/cloister-sentry-"+runtime.GOARCH+".sha256"))
	dir := filepath.Join(m.DataDir(), "node", "bin")
	if err == nil && len(digest) >= digestLen && os.MkdirAll(filepath.Dir(dir), 0o700) == nil && os.Mkdir(dir, 0o711) == nil { //nolint:gosec // as the daemon does
		_ = os.Link(filepath.Join(Root(), "bin", "cloister-sentry"), filepath.Join(dir, "cloister-sentry-"+string(digest[:digestLen])))
	}
}
