// Package polltest lets a test wait for a condition that nothing signals. It has no state, and also works in a synctest bubble.
package polltest

import (
	"context"
	"testing"
	"time"
)

// limit is how long Until waits.
const limit = 20 * time.Second

// Until polls a cheap condition every few milliseconds. After 20 seconds, it fails the test with the description what.
func Until(tb testing.TB, what string, done func() bool) {
	tb.Helper()
	UntilWithin(tb, limit, what, done)
}

// UntilWithin is Until with another timeout.
func UntilWithin(tb testing.TB, timeout time.Duration, what string, done func() bool) {
	tb.Helper()
	if !poll(timeout, time.Millisecond, done) {
		tb.Fatalf("timed out after %s waiting for: %s", timeout, what)
	}
}

// Eventually polls an expensive check, such as a request to a daemon, until it succeeds. After the timeout, it cancels the check's context
// and fails the test with the last error.
func Eventually(tb testing.TB, timeout time.Duration, check func(ctx context.Context) error) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(tb.Context()), timeout) // a cleanup may wait too
	defer cancel()
	var err error
	if !Within(timeout, func() bool { err = check(ctx); return err == nil }) {
		tb.Fatalf("%v: not within %s", err, timeout)
	}
}

// Within polls like Eventually, and reports whether done has returned true. Any goroutine may call it.
func Within(timeout time.Duration, done func() bool) bool {
	return poll(timeout, 20*time.Millisecond, done)
}

// poll raises the interval from first to five times that.
func poll(timeout, first time.Duration, done func() bool) bool {
	deadline := time.Now().Add(timeout)
	for interval := first; !done(); interval = min(interval+first/4, 5*first) {
		if <-time.After(interval); !time.Now().Before(deadline) {
			return false
		}
	}
	return true
}
