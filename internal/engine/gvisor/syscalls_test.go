package gvisor

import (
	"strings"
	"testing"
)

// TestSyscallsMatchLinux checks system calls whose results are visible to users.
func TestSyscallsMatchLinux(t *testing.T) {
	p := newTestEnv(t)
	_, w := p.servingIn(t, p.open(t), 0)
	if got := w.ask(t, "longarg"); !strings.HasSuffix(got, "argument list too long") {
		t.Errorf("an argument of 128 KiB: %s", got)
	}
	if got := w.ask(t, "fuse"); got != "<nil>" {
		t.Errorf("FUSE server that omits optional operations: %s", got)
	}
	if closed, reset := w.ask(t, "pollclosed close"), w.ask(t, "pollclosed reset"); closed != "false <nil>" || reset != "true <nil>" {
		t.Errorf("POLLERR after a close: %s; after a reset: %s", closed, reset)
	}
	if own, other := w.ask(t, "arp 192.0.2.1 192.0.2.1"), w.ask(t, "arp 192.0.2.1 192.0.2.2"); own != "<nil>" || other != "operation not supported" {
		t.Errorf("an ARP announcement: %s; another raw frame: %s", own, other)
	}
	if got := w.ask(t, "signal"); got != "<nil> <nil>" {
		t.Errorf("fatal signals to PID 1: %s", got)
	}
	for _, command := range []string{"mkdir /srv/private", "chmod 0700 /srv/private"} {
		if got := w.ask(t, command); got != "<nil>" {
			t.Fatalf("%s: %s", command, got)
		}
	}
	for path, want := range map[string]string{
		"/srv/private": "no data available", "/srv/private/inside": "permission denied", "/srv/none": "no such file or directory",
	} {
		if got := w.ask(t, "secure "+path); got != want {
			t.Errorf("the label of %s as another user: got %q, want %q", path, got, want)
		}
	}
}
