// Package systemd controls the systemd units that run Cloister on this host.
//
// It calls systemctl, systemd-run and journalctl, and has no state.
package systemd

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"

	sd "github.com/coreos/go-systemd/v22/daemon"
)

// Unit is the name of a systemd unit, such as cloister.service.
type Unit string

// Available reports whether systemd can run a daemon in place of this process. It cannot if this process is in another network
// namespace, or is not root.
func Available() bool {
	if _, err := os.Stat("/run/systemd/system"); err != nil {
		return false
	}
	own, err1 := os.Readlink("/proc/self/ns/net")
	systemd, err2 := os.Readlink("/proc/1/ns/net")
	return err1 == nil && err2 == nil && own == systemd
}

// Systemctl runs systemctl. Its error includes the output.
func Systemctl(ctx context.Context, args ...string) error {
	out, err := exec.CommandContext(ctx, "systemctl", args...).CombinedOutput() //nolint:gosec // verbs and unit names
	if err != nil {
		return fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return nil
}

// Do runs systemctl with the arguments and the unit.
func (u Unit) Do(ctx context.Context, args ...string) error {
	return Systemctl(ctx, append(args, string(u))...)
}

// Property returns a property of the unit, or "" if it cannot be read.
func (u Unit) Property(ctx context.Context, name string) string {
	out, _ := exec.CommandContext(ctx, "systemctl", "show", "--value", "--property="+name, "--", string(u)).Output() //nolint:gosec // empty after a failure
	return strings.TrimSpace(string(out))
}

// Enabled reports whether the unit starts at boot.
func (u Unit) Enabled(ctx context.Context) bool {
	return u != "" && Available() && strings.HasPrefix(u.Property(ctx, "UnitFileState"), "enabled")
}

// Active reports whether the unit runs or waits to restart.
func (u Unit) Active(ctx context.Context) bool {
	return u != "" && Available() && !slices.Contains([]string{"", "inactive", "failed"}, u.Property(ctx, "ActiveState"))
}

// InUse reports whether the unit is enabled or active.
func (u Unit) InUse(ctx context.Context) bool { return u.Enabled(ctx) || u.Active(ctx) }

// Remove stops and disables the unit if it is in use. The unit's file remains.
func (u Unit) Remove(ctx context.Context) error {
	if !u.InUse(ctx) {
		return nil
	}
	err := u.Do(ctx, "disable", "--now")
	_ = u.Do(ctx, "reset-failed") // a removed server exits with an error; this fails for a unit that is not loaded
	return err
}

// Cursor returns the journal's current position, for Log.
func Cursor(ctx context.Context) string {
	out, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--lines=1", "--output=cat", "--show-cursor").Output() // Log works without a cursor
	_, cursor, _ := strings.Cut(string(out), "-- cursor: ")
	return strings.TrimSpace(cursor)
}

// Log returns what the unit's processes wrote from the cursor on, without systemd's own messages.
func (u Unit) Log(ctx context.Context, cursor string) string {
	_ = exec.CommandContext(ctx, "journalctl", "--sync").Run() // the last lines may be missing otherwise
	position := "--lines=20"
	if cursor != "" {
		position = "--cursor=" + cursor // with a filter, --after-cursor skips the first match
	}
	out, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--no-pager", "--output=cat", position, "_SYSTEMD_UNIT="+string(u)).Output() //nolint:gosec // best effort
	return strings.TrimSpace(string(out))
}

// Of returns the unit whose main process is pid, or "" if there is none.
func Of(ctx context.Context, pid int) Unit {
	cgroups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
	if err != nil || !Available() {
		return ""
	}
	for line := range strings.Lines(string(cgroups)) {
		unit := Unit(path.Base(strings.TrimSpace(line)))
		if strings.HasSuffix(string(unit), ".service") && unit.Property(ctx, "MainPID") == strconv.Itoa(pid) {
			return unit
		}
	}
	return ""
}

// NotifyReady reports to systemd that this process has started, if a unit runs it.
func NotifyReady(status string) {
	_, _ = sd.SdNotify(false, sd.SdNotifyReady+"\nSTATUS="+status) // the daemon reports again when it is ready
}

// UnlessOwn returns the unit, or "" if this process runs in it. A unit that stopped or started itself would deadlock.
func (u Unit) UnlessOwn() Unit {
	cgroups, _ := os.ReadFile("/proc/self/cgroup") // without cgroups there are no units
	if text := string(cgroups); strings.Contains(text, "/"+string(u)+"\n") || strings.Contains(text, "/"+string(u)+"/") {
		return ""
	}
	return u
}
