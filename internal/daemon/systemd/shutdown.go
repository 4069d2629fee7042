package systemd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"
)

// HostStopping reports whether systemd is shutting down the host, and whether the host will boot again.
func HostStopping(ctx context.Context) (stopping, rebooting bool) {
	if !Available() {
		return false, false
	}
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	// logind queues the jobs only after its inhibitors, such as the kubelet, have finished. It comes first, so that no moment is missed.
	if strings.TrimSpace(logindProperty(ctx, "PreparingForShutdown")) == "b true" {
		kind := logindProperty(ctx, "PreparingForShutdownWithMetadata") // an older logind lacks it, and the host then counts as leaving
		stopping, rebooting = true, strings.Contains(kind, `reboot"`) || strings.Contains(kind, `"kexec"`)
	}
	jobs, _ := exec.CommandContext(ctx, "systemctl", "list-jobs", "--no-legend", "--no-pager", "--full", "*.target").Output() // no jobs after a failure
	if queued, returns := readShutdown(string(jobs)); queued {
		return true, returns
	}
	return stopping, rebooting
}

// logindProperty returns a property's type and value, or "" if logind does not respond.
func logindProperty(ctx context.Context, name string) string {
	const service = "org.freedesktop.login1"
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	out, _ := exec.CommandContext(ctx, "busctl", "get-property", service, "/org/freedesktop/login1", service+".Manager", name).Output() // empty after a failure
	return string(out)
}

// readShutdown interprets the output of list-jobs, whose columns are the ID, the unit, the type and the state.
func readShutdown(jobs string) (stopping, rebooting bool) {
	for line := range strings.Lines(jobs) {
		job := strings.Fields(line)
		if len(job) < 3 || job[2] != "start" {
			continue
		}
		switch job[1] {
		case "shutdown.target":
			stopping = true
		case "reboot.target", "kexec.target", "soft-reboot.target":
			rebooting = true
		}
	}
	return stopping, stopping && rebooting
}

// StopFirst has systemd send SIGTERM to this process at a shutdown, and wait up to timeout for its exit. Only then does systemd stop the
// session or unit that has started the process, the network and the remote file systems. A transient unit does that, and ends with the process.
func StopFirst(ctx context.Context, timeout time.Duration) error {
	if first, _ := os.ReadFile("/proc/1/comm"); string(first) != "systemd\n" { // it would signal another process with this ID
		return errors.New("systemd runs in another PID namespace")
	}
	pid := strconv.Itoa(os.Getpid())
	unit, wait := Unit("cloister-shutdown-"+pid+".service"), "tail --follow --pid="+pid+" /dev/null"
	if unit.Active(ctx) {
		return nil
	}
	cgroups, _ := os.ReadFile("/proc/self/cgroup") // without cgroups there are no units
	after := append(unitsIn(string(cgroups)), "network-online.target", "remote-fs.target", "cloister-nfs.service")
	//nolint:gosec // constants, and the names of units
	out, err := exec.CommandContext(ctx, "systemd-run", "--quiet", "--collect", "--no-block", "--unit="+string(unit),
		"--description=Save Cloister's sandboxes at a shutdown", "--property=After="+strings.Join(after, " "),
		fmt.Sprintf("--property=TimeoutStopSec=%.0f", timeout.Seconds()),
		`--property=ExecStop=/bin/sh -c 'test -z "$MAINPID" || { kill `+pid+"; "+wait+"; }'", // MAINPID is unset once the process has exited
		"/bin/sh", "-c", "exec "+wait).CombinedOutput()
	if err != nil {
		return fmt.Errorf("start %s: %w: %s", unit, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// saveUnit is the unit of SaveLater for a data directory.
func saveUnit(dataDir string) Unit {
	return Unit(fmt.Sprintf("cloister-stopped-%.4x.service", sha256.Sum256([]byte(dataDir))))
}

// SaveLater has systemd run `cloister down --save` if the host shuts down while the daemon is stopped, and wait up to timeout for it.
func SaveLater(ctx context.Context, dataDir string, timeout time.Duration) error {
	binary, err := os.Executable()
	if err != nil {
		return err
	}
	//nolint:gosec // constants, and paths in variables
	out, err := exec.CommandContext(ctx, "systemd-run", "--quiet", "--collect", "--no-block", "--remain-after-exit", "--unit="+string(saveUnit(dataDir)),
		"--description=Save the sandboxes of a stopped Cloister at a shutdown", "--setenv=BINARY="+binary, "--setenv=DIR="+dataDir,
		"--property=After=network-online.target remote-fs.target cloister-nfs.service", fmt.Sprintf("--property=TimeoutStopSec=%.0f", timeout.Seconds()),
		`--property=ExecStop=/bin/sh -c 'systemctl is-system-running | grep -qx stopping || exit 0; exec "$BINARY" down --save --data-dir "$DIR"'`,
		"/bin/true").CombinedOutput()
	if err != nil {
		return fmt.Errorf("start %s: %w: %s", saveUnit(dataDir), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// CancelSave undoes SaveLater. It does not wait, because that unit may be what has started the caller.
func CancelSave(ctx context.Context, dataDir string) {
	if Available() {
		_ = saveUnit(dataDir).Do(ctx, "stop", "--no-block") // fails if there is none
	}
}

// unitsIn returns the services and scopes in the content of /proc/PID/cgroup.
func unitsIn(cgroups string) []string {
	names := strings.FieldsFunc(cgroups, func(r rune) bool { return r == '/' || r == '\n' })
	return slices.DeleteFunc(names, func(name string) bool { return path.Ext(name) != ".service" && path.Ext(name) != ".scope" })
}
