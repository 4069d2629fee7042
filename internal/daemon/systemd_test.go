package daemon

import (
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

// A unit of Type=notify has started when it sends READY=1, which must coincide with the banner.
func TestSystemdNotifications(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "notify")
	l, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	t.Setenv("NOTIFY_SOCKET", socket)
	hear := func() []string {
		buf := make([]byte, 4096)
		n, err := l.Read(buf)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Split(strings.TrimSpace(string(buf[:n])), "\n")
	}
	var told []Event
	p, err := newProcess(config.Default(), Options{LogTo: t.Output(), Notify: func(e Event) { told = append(told, e) }})
	if err != nil {
		t.Fatal(err)
	}
	d := p.newRoles()
	d.notify(Event{Step: "building", Fraction: 0.5})
	if got := hear(); slices.Contains(got, "READY=1") || !slices.Contains(got, "STATUS=building") {
		t.Errorf("notifications during startup: %q", got)
	}
	d.notify(Event{Ready: &Ready{}})
	if got := hear(); !slices.Contains(got, "READY=1") {
		t.Errorf("notifications when ready: %q", got)
	}
	done := d.systemd.reloading()
	if got := hear(); !slices.Contains(got, "RELOADING=1") || len(got) != 2 {
		t.Errorf("notifications during a reload: %q", got)
	}
	done()
	if got := hear(); !slices.Contains(got, "READY=1") {
		t.Errorf("notifications after the reload: %q", got)
	}
	if len(told) != 2 {
		t.Errorf("the callback received %v; want 2 calls", told)
	}
}

func TestRolesOfDataDir(t *testing.T) {
	cfg := config.Default()
	cfg.DataDir = t.TempDir()
	if r, err := RolesOf(cfg); err != nil || r != (Roles{Server: true, Node: true, Proxy: true}) {
		t.Errorf("new host: %+v, %v", r, err)
	}
	cfg.ServerOnly, cfg.ProxyAddr = true, ""
	r, err := RolesOf(cfg)
	if err != nil || r != (Roles{Server: true}) {
		t.Errorf("server-only host: %+v, %v", r, err)
	}
	if err := r.Check(cfg); err != nil {
		t.Error(err)
	}
	for _, other := range []Roles{{Server: true, Node: true}, {Node: true}, {Proxy: true}} {
		if err := other.Check(cfg); err == nil {
			t.Errorf("server-only with %+v: no error", other)
		}
	}
}
