// Package inotifylimit keeps guests from using up the inotify limits of the host's own services. The kernel counts the instances and
// watches of containers and of mount servers against root.
package inotifylimit

import (
	"errors"
	"os"
	"strconv"
	"strings"
)

// The limits of one guest.
const (
	GuestInstances = 1024
	GuestWatches   = 1 << 20
	// shares is the number of guests at their limits that root's limits must allow for.
	shares = 1024
)

// Raise raises the host's limits. It never lowers one.
func Raise() error {
	return errors.Join(raise("max_user_instances", shares*GuestInstances), raise("max_user_watches", shares*GuestWatches))
}

func raise(name string, least int64) error {
	path := "/proc/sys/fs/inotify/" + name
	raw, err := os.ReadFile(path) //nolint:gosec // constant names
	if err != nil {
		return err
	}
	if n, err := strconv.ParseInt(strings.TrimSpace(string(raw)), 10, 64); err != nil || n >= least {
		return err
	}
	return os.WriteFile(path, []byte(strconv.FormatInt(least, 10)), 0)
}
