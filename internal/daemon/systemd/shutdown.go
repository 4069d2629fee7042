package systemd

import (
	"context"
	"os/exec"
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
