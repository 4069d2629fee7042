// Package tuning runs inside a sentry and keeps work off the path of a start: it leaves out what no guest needs, and does ahead what every guest does.
// A guest gets the same answers with and without it; package corrected has what changes answers.
//
// It reaches a few names that gVisor does not export, which its tests hold together with gVisor's version. Install comes first, and everything but
// the wrapped system calls and FirstProcess is for the goroutine that boots the sentry.
package tuning
