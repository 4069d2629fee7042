// Package claimtest has a diskclaim.Claim for tests. It has no lock.
package claimtest

import (
	"fmt"
	"sync/atomic"
	"syscall"
)

// ErrRefused is the refusal of a Limit.
var ErrRefused = fmt.Errorf("the test's claim is used up: %w", syscall.ENOSPC)

// Limit admits a number of bytes. The zero value admits nothing.
type Limit struct{ Left atomic.Int64 }

// Reserve implements diskclaim.Claim.
func (l *Limit) Reserve(bytes int64) error {
	if left := l.Left.Load(); left <= 0 || bytes > left {
		return ErrRefused
	}
	return nil
}

// Use implements diskclaim.Claim.
func (l *Limit) Use(bytes int64) error {
	if l.Left.Add(-bytes) < 0 {
		return ErrRefused
	}
	return nil
}
