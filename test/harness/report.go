package harness

import "testing"

// Retried reports that a test repeated a step after a failure. The summary of `make test` lists each retry. what is one line.
func Retried(tb testing.TB, what string) {
	tb.Helper()
	tb.Attr("retry", what)
}
