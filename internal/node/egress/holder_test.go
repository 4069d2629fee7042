package egress

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"

	"github.com/cloister-dev/cloister/internal/lib/pidfd"
)

// recordHolder is Config.Confine.
func (l *lab) recordHolder(name string, pid int) error {
	if name != "interlock" {
		return nil
	}
	p, err := pidfd.Open(pid, 0)
	if err == nil {
		l.holders <- p
	}
	return err
}

// killHolders kills the holders of the interlock.
func (l *lab) killHolders() {
	l.tb.Helper()
	for range len(l.holders) {
		p := <-l.holders
		must(l.tb, errors.Join(p.Kill(), p.Wait(context.Background())))
		p.Close()
	}
}

func wantInterlocks(t *testing.T, want int) {
	t.Helper()
	eventually(t, func() error {
		tables, err := new(nftables.Conn).ListTables()
		if tables = slices.DeleteFunc(tables, func(t *nftables.Table) bool { return !strings.Contains(t.Name, "interlock") }); len(tables) != want {
			return fmt.Errorf("%d interlocks, want %d", len(tables), want)
		}
		return err
	})
}

func TestFlushWithoutDaemonOpensNothing(t *testing.T) {
	l := newLab(t)
	open, ruled := l.guest(nil), l.guest(only(otherAddr))
	must(t, inNamespace(l.outside, func() error { return netlink.RouteAdd(&netlink.Route{Gw: net.ParseIP(hostAddr)}) })) // a flush also ends NAT
	for range 2 {
		l.stop()
		must(t, ruled.echo("udp4", otherAddr+echoPort, "before"))
		flushRuleset(t)
		for g, to := range map[*guest]string{open: privateAddr, ruled: webAddr} {
			_, err := fmt.Fprint(g.mustDial("udp4", to+echoPort), "leak")
			must(t, err)
		}
		l.start()
		must(t, open.echo("udp4", webAddr+echoPort, "after"))
		l.wantNotReceived("leak")
		wantInterlocks(t, 1) // the previous holder exits
	}
}

func TestHolderIsRestarted(t *testing.T) {
	l := newLab(t)
	l.killHolders()
	eventually(t, func() error {
		if len(l.holders) == 0 {
			return errors.New("no new holder")
		}
		return nil
	})
}

func TestHolderExitsAfterTheLastGuest(t *testing.T) {
	l := newLab(t)
	g := l.guest(nil)
	l.stop()
	wantInterlocks(t, 1)
	must(t, netlink.LinkDel(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: g.Link}}))
	wantInterlocks(t, 0)
}
