// Package packed runs in the sentry. A save replaces the idle files of the guest's disk with flat records, one per directory, so that gVisor
// does not encode them. The first use of a directory turns its record back into tmpfs objects. See docs/decisions/packed-directories.md.
//
// # Lock order
//
//  1. Disk.mu
//  2. the overlay's locks
//  3. filesystem.mu
//  4. the lock of the tmpfs, then that of the overlay's inode numbers
package packed
