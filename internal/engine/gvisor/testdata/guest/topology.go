package main

import (
	"fmt"
	"net"
	"os"
	"runtime"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// space is a network namespace. Only its file refers to it, unless a thread stays inside.
type space struct {
	name, address string
	fd            int
}

// spaces are the guest's own network, two containers on a bridge, and one behind a veth pair with a small MTU.
var spaces = []*space{
	{name: "guest", address: "172.31.0.1"},
	{name: "bridged", address: "172.31.0.2"},
	{name: "taskless", address: "172.31.0.3"},
	{name: "routed", address: "172.31.1.2"},
}

const smallMTU = 1300

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// caught returns the panic of f.
func caught(f func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	f()
	return nil
}

// run runs f in the namespace, where it may create sockets.
func (s *space) run(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	check(unix.Setns(s.fd, unix.CLONE_NEWNET))
	defer func() { check(unix.Setns(spaces[0].fd, unix.CLONE_NEWNET)) }()
	f()
}

func openOwnSpace() int {
	return must(unix.Open("/proc/thread-self/ns/net", unix.O_RDONLY|unix.O_CLOEXEC, 0))
}

func buildTopology() {
	check(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0o644))
	spaces[0].fd = openOwnSpace()
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: "br0"}}
	check(addLink(bridge, spaces[0].address+"/24"))
	for _, s := range spaces[1:] {
		spaces[0].run(func() {
			check(unix.Unshare(unix.CLONE_NEWNET))
			s.fd = openOwnSpace()
		})
		pair, gateway := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: s.name}, PeerName: "inner"}, spaces[0].address
		check(netlink.LinkAdd(pair))
		if s.name == "routed" {
			gateway = "172.31.1.1"
			check(netlink.LinkSetMTU(pair, smallMTU))
			check(setAddress(s.name, gateway+"/24"))
		} else {
			check(netlink.LinkSetMaster(pair, bridge))
			check(netlink.LinkSetUp(pair))
		}
		check(netlink.LinkSetNsFd(must(netlink.LinkByName("inner")), s.fd))
		s.run(func() {
			check(netlink.LinkSetUp(must(netlink.LinkByName("lo"))))
			check(setAddress("inner", s.address+"/24"))
			check(netlink.RouteAdd(&netlink.Route{LinkIndex: must(netlink.LinkByName("inner")).Attrs().Index, Gw: net.ParseIP(gateway)}))
		})
	}
	go spaces[1].run(rest)
}

// checkTopology panics unless the links are as they were built.
func checkTopology() {
	if mtu := must(netlink.LinkByName("routed")).Attrs().MTU; mtu != smallMTU {
		panic(fmt.Sprint("the MTU is ", mtu))
	}
}
