// Package confine restricts the processes that handle untrusted input to their own users, an empty root and a list of system calls.
//
// A parent starts the process with Namespaces. The process opens what it needs, and then calls Enter and Filter.Install before it reads
// any input. Neither can be undone.
package confine

// The user and group IDs of confined processes. Debian reserves this range and systemd leaves it unused, so no service of the host can
// signal or trace the processes. It also fits a container's 16-bit range.
const (
	OverlayUser    = 65526
	CheckpointUser = 65527
	QEMUUser       = 65528
	SentryUser     = 65529
	EgressUser     = 65530

	FirstUser = OverlayUser
	LastUser  = EgressUser
)
