package daemon

import (
	"fmt"
	"log/slog"
	"time"

	sd "github.com/coreos/go-systemd/v22/daemon"

	"github.com/cloister-dev/cloister/internal/daemon/handover"
)

// systemdNotifier reports the daemon's state to systemd, if the daemon runs in a unit of Type=notify.
type systemdNotifier struct {
	log *slog.Logger
	// predecessor, which may be nil, receives the states until this process is ready. systemd accepts only those of the main process.
	predecessor *handover.Predecessor
}

// send sends one state. The unit has started once it receives READY=1.
func (n systemdNotifier) send(state string) {
	if n.predecessor.Notify(state) {
		return
	}
	if _, err := sd.SdNotify(false, state); err != nil {
		n.log.Warn("cannot notify systemd", slog.String("state", state), slog.Any("err", err))
	}
}

// progress forwards startup progress to systemd.
func (n systemdNotifier) progress(e Event) {
	switch {
	case e.Ready != nil:
		n.send(sd.SdNotifyReady + "\nSTATUS=ready")
	case e.Step != "":
		n.send("STATUS=" + e.Step)
	}
}

// reloading makes `systemctl reload` wait until the returned function is called.
func (n systemdNotifier) reloading() (done func()) {
	n.send(sd.SdNotifyReloading + "\n" + sd.SdNotifyMonotonicUsec())
	return func() { n.send(sd.SdNotifyReady) }
}

// stopping reports that the shutdown has started.
func (n systemdNotifier) stopping() { n.send(sd.SdNotifyStopping) }

// extendStop keeps systemd from killing the stopping daemon for the given time, whatever the unit's TimeoutStopSec is.
func (n systemdNotifier) extendStop(d time.Duration, status string) {
	n.send(fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d\nSTATUS=%s", d.Microseconds(), status))
}
