package generalize

import (
	"context"
	"errors"
	"fmt"
)

// reset removes the identity from a file system, if it is the root of a system.
func reset(ctx context.Context, run Tool) (isRoot bool, err error) {
	if err := check(ctx, run); err != nil { // replays the journal, which would otherwise undo the changes
		return false, err
	}
	e := &editor{run: run}
	etc := e.list(ctx, "/etc")
	if len(etc) == 0 {
		return false, e.err
	}
	if etc["cloud"] != "" && len(e.list(ctx, "/var/lib")) == 0 {
		return true, errors.New("/var is not on the root file system")
	}
	switch etc["machine-id"] {
	case regular:
		e.truncate("/etc/machine-id") // without the file, systemd would also reset which units are enabled
	case symlink: // retain cloud-init's state, from which the first boot detects a copy
		return true, errors.New("/etc/machine-id is a symbolic link")
	}
	if e.list(ctx, "/var/lib/dbus")["machine-id"] == regular { // systemd would restore the ID from it
		e.remove(ctx, "/var/lib/dbus", "machine-id")
	}
	e.remove(ctx, "/var/lib/systemd", "random-seed")
	e.remove(ctx, "/var/log/journal", "*") // each entry has the machine ID
	if usesCloudInit(ctx, e) {
		e.remove(ctx, "/etc/ssh", "ssh_host_*_key", "ssh_host_*_key.pub")
	}
	e.remove(ctx, "/var/lib/cloud", "instance", "instances", "data")
	e.remove(ctx, "/var/log", "cloud-init*.log*")
	if err := e.apply(ctx); err != nil {
		return true, err
	}
	// e2fsck silently discards nothing in a run that changes anything, even if it exits with 0. So it first runs without discard.
	if err := check(ctx, run, "-f"); err != nil {
		return true, err
	}
	return true, check(ctx, run, "-f", "-E", "discard") // erases the content of all deleted files
}

// usesCloudInit reports whether cloud-init will run at the next boot. Without it, nothing would create new SSH host keys.
func usesCloudInit(ctx context.Context, e *editor) bool {
	return len(e.list(ctx, "/var/lib/cloud/instances")) > 0 && e.list(ctx, "/usr/bin")["cloud-init"] != "" &&
		e.list(ctx, "/etc/cloud")["cloud-init.disabled"] == ""
}

// check runs e2fsck, which makes only the repairs that it would make at boot.
func check(ctx context.Context, run Tool, options ...string) error {
	const repaired = 1
	out, code, err := run(ctx, "", "e2fsck", append(options, "-p")...)
	if code != 0 && code != repaired {
		return fmt.Errorf("e2fsck exited with status %d: %.300q", code, out)
	}
	return err
}
