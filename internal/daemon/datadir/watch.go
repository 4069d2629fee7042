package datadir

import (
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Watch is what a node's daemon would do if its host shut down now. After a reboot, it explains the sandboxes that were not saved.
type Watch string

// The values. Releases before 0.5 store none.
const (
	WatchActive    Watch = "active"
	WatchNoService Watch = "no-service"
	WatchDisabled  Watch = "disabled"
	WatchStopped   Watch = "stopped"
	// WatchDeferred means that the daemon is stopped, and that systemd will start it for the saves.
	WatchDeferred Watch = "deferred"
	// WatchSaving means that the daemon has started the saves.
	WatchSaving Watch = "saving"
)

const watchFile = "node/shutdown-watch"

// LastWatch returns the stored value, or "".
func LastWatch(dir string) Watch {
	text, _ := os.ReadFile(filepath.Join(dir, watchFile)) // missing before the first start
	return Watch(text)
}

// Store records the value in a data directory.
func (w Watch) Store(dir string) {
	if name := filepath.Join(dir, watchFile); durable.Write(name, []byte(w), 0o600) != nil {
		_ = os.Remove(name) // on a full disk, no explanation is better than a wrong one
	}
}

// RebootReason returns why a reboot has lost a sandbox, or "" if the host cannot have shut down cleanly.
func (w Watch) RebootReason() string {
	return map[Watch]string{
		WatchNoService: "its host restarted, and the daemon was not notified of the shutdown by systemd",
		WatchDisabled:  "its host restarted, and shutdown-deadline is 0",
		WatchStopped:   "its host restarted while the daemon was stopped; `cloister down --save` saves sandboxes first",
		WatchDeferred:  "its host restarted while the daemon was stopped, and did not save it first",
		WatchSaving:    "its host was shut down before the sandbox could be saved",
	}[w]
}
