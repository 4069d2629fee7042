package gvisor

import (
	"fmt"
	"net"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/engine"
)

// TestContainersKeepTheirNetwork creates a network as Docker does, and uses it in both directions before a checkpoint and after a restore
// with a different guest address. Each restored guest creates another namespace before it is saved.
func TestContainersKeepTheirNetwork(t *testing.T) {
	p := newTestEnv(t)
	e := p.open(t)
	s, w := p.servingIn(t, e, 0)
	if got := w.ask(t, "container"); got != "<nil>" {
		t.Fatal(got)
	}
	useContainer(t, w, 0)
	for n := range 3 {
		if got := w.ask(t, "unshare"); got != "<nil>" {
			t.Fatal(got)
		}
		dir, _ := p.save(t, e, s.ID, engine.SaveSpec{Kind: engine.SaveMemory})
		useContainer(t, w, n)
		s, w = p.startRestored(t, e, s, dir, n+1)
		useContainer(t, w, n+1)
	}
}

// useContainer connects to the container's server, and has the container connect to a host server on link n that returns the client's
// address.
func useContainer(t *testing.T, w wire, n int) {
	t.Helper()
	if got := w.ask(t, "hear 172.30.0.2:80"); got != "container" {
		t.Errorf("from the guest to its container: %s", got)
	}
	l, err := net.Listen("tcp4", strings.TrimSuffix(hostSide(n), "/30")+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }() // nothing is lost
	go func() {
		if c, err := l.Accept(); err == nil {
			_, _ = fmt.Fprintln(c, strings.Split(c.RemoteAddr().String(), ":")[0]) // the test detects missing output
			_ = c.Close()
		}
	}()
	if got, want := w.ask(t, "hear-inside "+l.Addr().String()), strings.TrimSuffix(guestSide(n), "/30"); got != want {
		t.Errorf("from the container to the host: got source address %s, want %s", got, want)
	}
}
