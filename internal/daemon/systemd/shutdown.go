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
	jobs, _ := exec.CommandContext(ctx, "systemctl", "list-jobs", "--no-legend", "--no-pager", "--full", "*.target").Output() // no jobs after a failure
	return readShutdown(string(jobs))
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
