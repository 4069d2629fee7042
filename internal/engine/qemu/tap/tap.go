// Package tap connects a VM to a sandbox's network namespace.
//
// The namespace becomes a router: the address of its link moves to the VM, which sits behind a tap device. QEMU needs only the open device
// and no privileges. The device disappears with the last process that has it open. The package is safe for concurrent use.
package tap

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"runtime"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	linkName = "eth0"
	tapName  = "tap0"
	device   = "/dev/net/tun"
	// linkBits is the prefix length of the point-to-point link.
	linkBits = 31
)

// MAC is the hardware address of every VM. Only the VM's own tap device sees it, and a restored VM need not change it.
const MAC = "0e:c1:00:00:00:01"

// Device is a tap device and the network configuration of its VM.
type Device struct {
	File *os.File
	// Address is the VM's and Gateway is the other address of its /31, for which the namespace responds to ARP. Both are zero without a network.
	Address, Gateway netip.Addr
	MTU              int
}

// Open creates a tap device in the namespace at path. With an empty path the device is not connected to anything.
func Open(path string) (*Device, error) {
	type made struct {
		device *Device
		err    error
	}
	back := make(chan made)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread exits
		if unix.Gettid() == unix.Getpid() {
			d, err := Open(path) // the main thread represents the process in /proc, so occupy it and use another
			runtime.UnlockOSThread()
			back <- made{d, err}
			return
		}
		d, err := open(path)
		back <- made{d, err}
	}()
	m := <-back
	if m.err != nil {
		return nil, fmt.Errorf("set up the VM's network: %w", m.err)
	}
	return m.device, nil
}

// open changes the calling thread's namespace permanently.
func open(path string) (*Device, error) {
	if path == "" {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return nil, err
		}
		f, err := create()
		return &Device{File: f, MTU: 1500}, err
	}
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, errdefs.Invalidf("network namespace %s: %v", path, err)
	}
	defer func() { _ = ns.Close() }() // read-only
	if err := netns.Set(ns); err != nil {
		return nil, err
	}
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer nl.Close()
	f, err := create()
	if err != nil {
		return nil, err
	}
	d := &Device{File: f}
	if err := d.join(nl); err != nil {
		_ = f.Close() // closing deletes the device
		return nil, err
	}
	return d, nil
}

// create opens a new device in the thread's namespace.
func create() (*os.File, error) {
	fd, err := unix.Open(device, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", device, err)
	}
	r, err := unix.NewIfreq(tapName)
	if err == nil {
		r.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
		err = unix.IoctlIfreq(fd, unix.TUNSETIFF, r)
	}
	if err != nil {
		_ = unix.Close(fd) // nothing was written
		return nil, fmt.Errorf("create %s: %w", tapName, err)
	}
	return os.NewFile(uintptr(fd), device), nil
}

// join sets up forwarding between the link and the tap device, and moves the link's address to the VM.
func (d *Device) join(nl *netlink.Handle) error {
	link, err := nl.LinkByName(linkName)
	if err != nil {
		return fmt.Errorf("find %s: %w", linkName, err)
	}
	routes, err := nl.RouteList(link, unix.AF_INET) // they disappear with the address
	if err != nil {
		return fmt.Errorf("read the routes of %s: %w", linkName, err)
	}
	if err := d.takeAddress(nl, link); err != nil {
		return err
	}
	own, err := nl.LinkByName(tapName)
	if err != nil {
		return fmt.Errorf("find %s: %w", tapName, err)
	}
	mac, err := net.ParseMAC(MAC)
	if err != nil {
		return err
	}
	// By default the kernel delays proxy ARP replies by up to 0.8 s, which would delay the VM's first packet.
	for setting, value := range map[string]string{"ip_forward": "1", "conf/" + tapName + "/proxy_arp": "1", "neigh/" + tapName + "/proxy_delay": "0"} {
		if err := os.WriteFile("/proc/sys/net/ipv4/"+setting, []byte(value), 0); err != nil {
			return err
		}
	}
	gatewayMAC := net.HardwareAddr{0x0e, 0xc1, 0, 0, 0, 2} // fixed, because a VM that is restored with its address retains its ARP cache
	if err := errors.Join(nl.LinkSetHardwareAddr(own, gatewayMAC), nl.LinkSetMTU(own, d.MTU), nl.LinkSetUp(own)); err != nil {
		return fmt.Errorf("set %s up: %w", tapName, err)
	}
	gateway, machine := single(d.Gateway), single(d.Address)
	if i := slices.IndexFunc(routes, func(r netlink.Route) bool { return r.Gw != nil }); i >= 0 {
		gateway.IP = routes[i].Gw // differs if the address is a /32
	}
	out, in := link.Attrs().Index, own.Attrs().Index
	return errors.Join(
		nl.RouteReplace(&netlink.Route{LinkIndex: in, Dst: machine, Scope: netlink.SCOPE_LINK}),
		nl.RouteReplace(&netlink.Route{LinkIndex: out, Dst: gateway, Scope: netlink.SCOPE_LINK}),
		nl.RouteReplace(&netlink.Route{LinkIndex: out, Gw: gateway.IP}),
		nl.NeighSet(&netlink.Neigh{LinkIndex: in, Family: unix.AF_INET, State: netlink.NUD_PERMANENT, IP: machine.IP, HardwareAddr: mac}),
	)
}

// takeAddress removes the link's address, so that the namespace forwards packets for it instead of accepting them.
func (d *Device) takeAddress(nl *netlink.Handle, link netlink.Link) error {
	d.MTU = link.Attrs().MTU
	all, err := nl.AddrList(link, unix.AF_INET)
	if err != nil {
		return fmt.Errorf("read the addresses of %s: %w", linkName, err)
	}
	for _, a := range all {
		own, ok := netip.AddrFromSlice(a.IP.To4())
		if ones, _ := a.Mask.Size(); !ok || ones < linkBits {
			continue
		}
		d.Address, d.Gateway = own, own.Prev()
		if own.As4()[3]&1 == 0 {
			d.Gateway = own.Next()
		}
		return nl.AddrDel(link, &a)
	}
	return errdefs.Invalidf("%s has no point-to-point (/31 or /32) address", linkName)
}

func single(a netip.Addr) *net.IPNet { return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(32, 32)} }
