package daemon

import (
	"errors"
	"net/netip"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestNames(t *testing.T) {
	d := (&process{settings: &config.Config{DNSAddr: "127.0.0.1:0", Domain: "sandbox.example.org:3002"}}).newRoles()
	if err := d.buildDNS(t.Context()); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("without a proxy: %v; want an invalid-setting error", err)
	}
	d.proxy = &proxyRole{}
	if err := d.buildDNS(t.Context()); err != nil || d.dnsServer == nil {
		t.Fatalf("with a proxy: %v", err)
	}
	if err := d.close(); err != nil {
		t.Error(err)
	}
	self := netip.MustParseAddr("127.0.0.1")
	for _, host := range []string{"api", "8000-id", ""} {
		if got := d.resolveName(host, self); len(got) != 1 || got[0] != self {
			t.Errorf("%q resolves to %v for the host itself", host, got)
		}
	}
}
