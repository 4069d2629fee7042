package links

import (
	"encoding/json"
	"fmt"
	"net"
	"os"
	"runtime"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/config"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// gVisor returns to the main thread's namespace, as the daemon does, so no test may change the namespace of that thread.
func init() { runtime.LockOSThread() } //nolint:gochecknoinits // before the main goroutine can move

// TestTake compares the links sent to a sentry with those that gVisor finds in the same namespace, and checks that the addresses are
// removed from the kernel.
func TestTake(t *testing.T) {
	path := newNamespace(t)
	conf := testConfig()
	theirs, err := collected(path, conf)
	if err != nil {
		t.Fatal(err)
	}
	ours, err := take(path, conf)
	if err != nil {
		t.Fatal(err)
	}
	if len(ours.Files) != 1 {
		t.Fatalf("%d sockets, want one for the only link", len(ours.Files))
	}
	_ = ours.Files[0].Close()
	l := &ours.FDBasedLinks[0]
	if l.GSOMaxSize == 0 {
		t.Error("GSO is disabled")
	}
	l.GSOMaxSize, l.GVisorGSOEnabled, ours.Files = 0, false, nil // gVisor sets them later
	if got, want := text(t, ours), text(t, theirs); got != want {
		t.Errorf("sent to the sentry:\n%s\ngVisor finds:\n%s", got, want)
	}
	again, err := take(path, conf)
	if err != nil {
		t.Fatal(err)
	}
	if len(again.FDBasedLinks) != 0 {
		t.Errorf("the kernel still has the addresses %v", again.FDBasedLinks[0].Addresses)
	}
}

func TestTakeRejectsOwnNamespace(t *testing.T) {
	for _, path := range []string{"/proc/thread-self/ns/net", "/proc/self/nothing"} {
		if args, err := take(path, testConfig()); err == nil {
			t.Errorf("took %+v from %s", args, path)
		}
	}
}

func BenchmarkTake(b *testing.B) {
	conf := testConfig()
	for b.Loop() {
		b.StopTimer()
		path := newNamespace(b)
		b.StartTimer()
		args, err := take(path, conf)
		if err != nil {
			b.Fatal(err)
		}
		_ = args.Files[0].Close()
	}
}

func testConfig() *config.Config {
	return &config.Config{NumNetworkChannels: 1, NetworkProcessorsPerChannel: 1, HostGSO: true, GVisorGSO: true, GVisorGRO: true, RXChecksumOffload: true}
}

func text(t *testing.T, v any) string {
	t.Helper()
	raw, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		t.Fatal(err)
	}
	return string(raw)
}

func collected(path string, conf *config.Config) (sentryapi.CreateLinksAndRoutesArgs, error) {
	leave, err := private.JoinNetwork(path)
	if err != nil {
		return sentryapi.CreateLinksAndRoutesArgs{}, err
	}
	defer leave()
	return private.CollectLinks(conf, false, false)
}

// newNamespace creates a sandbox-like network namespace with an unconnected link, and returns its path.
func newNamespace(tb testing.TB) string {
	tb.Helper()
	if os.Geteuid() != 0 {
		if os.Getenv("REQUIRE_HOSTS") == "1" { //nolint:forbidigo // test-only setting
			tb.Fatal("needs root")
		}
		tb.Skip("needs root")
	}
	made := make(chan error)
	ns := netns.None()
	go func() {
		runtime.LockOSThread() // never unlocked: the thread stays in the namespace and exits with the goroutine
		var err error
		if ns, err = netns.New(); err == nil {
			err = setUpLinks()
		}
		made <- err
	}()
	if err := <-made; err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = ns.Close() }) // also deletes its links
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), int(ns))
}

func setUpLinks() error {
	if err := netlink.LinkAdd(&netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "eth0", MTU: 1400}, PeerName: "peer"}); err != nil {
		return err
	}
	link, err := netlink.LinkByName("eth0")
	if err != nil {
		return err
	}
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	gateway := net.IPv4(198, 18, 0, 1)
	if err := netlink.AddrAdd(link, &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(198, 18, 0, 0), Mask: net.CIDRMask(31, 32)}}); err != nil {
		return err
	}
	for _, l := range []netlink.Link{lo, link} {
		if err := netlink.LinkSetUp(l); err != nil {
			return err
		}
	}
	if err := netlink.RouteAdd(&netlink.Route{LinkIndex: link.Attrs().Index, Gw: gateway}); err != nil {
		return err
	}
	return netlink.NeighSet(&netlink.Neigh{
		LinkIndex: link.Attrs().Index, Family: unix.AF_INET, State: netlink.NUD_PERMANENT, IP: gateway, HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 1},
	})
}
