package gvisor

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestSetAddressSparesBoundSockets checks that a restored guest retains an address on which it listens.
func TestSetAddressSparesBoundSockets(t *testing.T) {
	g, to := newPageLab(t, newTestEnv(t)).boot(128), netip.MustParseAddr("192.0.2.7")
	g.want("keep ready", "ok")
	g.check(g.e.SetAddress(testContext(t), g.clone(g.snapshot()).spec.ID, to))
	g.want("echo "+netip.MustParseAddrPort(g.wire.address).Addr().String()+":9001", "<nil>")
	bound := g.clone(g.snapshot())
	if err := g.e.SetAddress(testContext(t), bound.spec.ID, to); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
	bound.want("kept", "ready")
}
