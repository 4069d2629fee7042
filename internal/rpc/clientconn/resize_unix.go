//go:build unix

package clientconn

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// screenOf returns the file that reports the size of a terminal.
func screenOf(tty *os.File) *os.File { return tty }

// onResize calls f whenever the terminal's size changes, until ctx is done.
func onResize(ctx context.Context, f func()) {
	changed := make(chan os.Signal, 1)
	signal.Notify(changed, syscall.SIGWINCH)
	defer signal.Stop(changed)
	for {
		select {
		case <-ctx.Done():
			return
		case <-changed:
			f()
		}
	}
}
