package socket

import (
	"errors"

	"golang.org/x/sys/unix"
)

func peerClosed(fd uintptr) bool {
	polled := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}} //nolint:gosec // a descriptor fits
	for {
		if n, err := unix.Poll(polled, 0); !errors.Is(err, unix.EINTR) {
			return n > 0
		}
	}
}
