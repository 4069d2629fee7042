package container

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// enterNetwork moves the calling thread into a guest's network namespace, or into an empty one if path is "". The namespace belongs to the
// host, so the guest has no capability in it. enterNetwork grants what root would otherwise need one for, and mounts stageSys.
func enterNetwork(path string, ids idRange) error {
	if err := joinNetwork(path); err != nil {
		return err
	}
	if err := errors.Join(
		writeSysctl("net/ipv4/ip_unprivileged_port_start", "0"),
		writeSysctl("net/ipv4/ping_group_range", fmt.Sprintf("%d %d", ids.base(), ids.base()+rangeSize-1)),
	); err != nil {
		return fmt.Errorf("configure the network namespace: %w", err)
	}
	if err := unix.Mount("sysfs", stageSys, "sysfs", unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return fmt.Errorf("mount sysfs: %w", err)
	}
	return nil
}

func joinNetwork(path string) error {
	if path == "" {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("create a network namespace: %w", err)
		}
		return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}})
	}
	ns, err := os.Open(path) //nolint:gosec // the node chose the path
	if err == nil {
		defer func() { _ = ns.Close() }() // read-only
		err = unix.Setns(int(ns.Fd()), unix.CLONE_NEWNET)
	}
	if err != nil {
		return errdefs.Invalidf("network namespace %s: %v", path, err)
	}
	return nil
}

// SetAddress implements engine.Addresser.
func (e *Engine) SetAddress(_ context.Context, id types.SandboxID, address netip.Addr) error {
	g, err := e.findRunning(id)
	if err != nil {
		return err
	}
	err = onThread(func() error {
		if err := g.proc.Control(func(fd int) error { return unix.Setns(fd, unix.CLONE_NEWNET) }); err != nil {
			return err
		}
		return replaceAddress(address.AsSlice())
	})
	if err != nil {
		return fmt.Errorf("set the address of %s: %w", id, err)
	}
	return nil
}

// replaceAddress makes ip the only address on the link of the thread's default route.
func replaceAddress(ip net.IP) error {
	routes, err := netlink.RouteList(nil, unix.AF_INET)
	if err != nil {
		return err
	}
	i := slices.IndexFunc(routes, func(r netlink.Route) bool { return r.Gw != nil })
	if i < 0 {
		return errdefs.Unsupportedf("it has no network")
	}
	index, gateway := routes[i].LinkIndex, routes[i].Gw
	link := &netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: index}}
	old, err := netlink.AddrList(link, unix.AF_INET)
	if err != nil {
		return err
	}
	single := func(ip net.IP) *net.IPNet { return &net.IPNet{IP: ip, Mask: net.CIDRMask(32, 32)} }
	errs := []error{netlink.AddrReplace(link, &netlink.Addr{IPNet: single(ip)})} // first, because a link without an address loses its neighbors
	for _, a := range old {
		if !a.IP.Equal(ip) {
			errs = append(errs, netlink.AddrDel(link, &a))
		}
	}
	return errors.Join(append(errs,
		netlink.RouteReplace(&netlink.Route{LinkIndex: index, Dst: single(gateway), Scope: netlink.SCOPE_LINK}),
		netlink.RouteReplace(&netlink.Route{LinkIndex: index, Gw: gateway}))...)
}
