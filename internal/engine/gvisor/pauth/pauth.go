// Package pauth disables arm64 pointer authentication for guests.
//
// Programs with branch protection sign their return addresses with keys that the host kernel generates at each exec. gVisor does not save
// those keys, so a restored program would crash at its next return. With the keys disabled, the instructions leave addresses unchanged.
package pauth

import (
	"errors"
	"fmt"
	"runtime"

	"golang.org/x/sys/unix"
)

const addressKeys = unix.PR_PAC_APIAKEY | unix.PR_PAC_APIBKEY | unix.PR_PAC_APDAKEY | unix.PR_PAC_APDBKEY

// Without calls f on a thread whose address keys are disabled. Processes that f forks inherit that until they exec.
//
// It changes no other thread, because one that is inside the vDSO may have signed its return address.
func Without(f func() error) error {
	if runtime.GOARCH != "arm64" {
		return f()
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread() // Go code does not use the keys
	// EINVAL means that the CPU has no keys, or that Unavoidable is true.
	if err := unix.Prctl(unix.PR_PAC_SET_ENABLED_KEYS, addressKeys, 0, 0, 0); err != nil && !errors.Is(err, unix.EINVAL) {
		return fmt.Errorf("disable pointer authentication: %w", err)
	}
	return f()
}

// Unavoidable reports whether the host authenticates pointers and cannot disable that, as before Linux 5.13.
func Unavoidable() bool {
	const atHWCap, hwCapPACA = 16, 1 << 30 // linux/auxvec.h and asm/hwcap.h
	if runtime.GOARCH != "arm64" {
		return false
	}
	vector, _ := unix.Auxv() // every Linux executable has one
	for _, entry := range vector {
		if entry[0] == atHWCap && entry[1]&hwCapPACA != 0 {
			return unix.Prctl(unix.PR_PAC_GET_ENABLED_KEYS, 0, 0, 0, 0) != nil
		}
	}
	return false
}
