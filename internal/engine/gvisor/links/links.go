// Package links hands the interfaces and routes of a network namespace to a sentry, with the packet sockets that its network stack uses.
package links

import (
	"errors"
	"fmt"
	"net"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/urpc"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/config"
	_ "gvisor.dev/gvisor/runsc/sandbox" // defines the private functions

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// The package uses only steps of gVisor's own network setup. That setup repeats the same netlink queries, and leaves the sockets open in the caller
// until they are garbage-collected.

// Give moves the links and routes of the namespace at path to the sentry behind conn. restored means that the sentry will load a memory
// checkpoint. With an empty path, the sentry gets only a loopback link.
func Give(conn *urpc.Client, path string, conf *config.Config, restored bool) error {
	args, err := take(path, conf)
	defer func() {
		for _, f := range args.Files {
			_ = f.Close() // the sentry has a duplicate
		}
	}()
	if err != nil {
		return err
	}
	args.IsRestore = restored
	if err := conn.Call(sentryapi.ContMgrSetNetworkArgs, &args, nil); err != nil {
		return fmt.Errorf("send links to the sentry: %w", err)
	}
	return nil
}

// take removes the addresses from the namespace's links and returns the sentry's network configuration. The caller closes args.Files, also
// after an error.
func take(path string, conf *config.Config) (args sentryapi.CreateLinksAndRoutesArgs, err error) {
	if path == "" {
		return sentryapi.CreateLinksAndRoutesArgs{LoopbackLinks: []sentryapi.LoopbackLink{sentryapi.DefaultLoopbackLink}}, nil
	}
	if own, err := isOwn(path); err != nil || own {
		return args, errors.Join(err, fmt.Errorf("%s is the host's own network namespace", path))
	}
	leave, err := private.JoinNetwork(path)
	if err != nil {
		return args, err
	}
	defer leave()
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return args, fmt.Errorf("open netlink in the namespace: %w", err)
	}
	defer nl.Close()
	n, err := readNetwork(nl)
	if err != nil {
		return args, fmt.Errorf("read the namespace's network: %w", err)
	}
	args = sentryapi.CreateLinksAndRoutesArgs{PauseExternalNetworking: conf.PauseExternalNetworking, AllowConnectedOnSave: conf.AllowConnectedOnSave}
	for _, l := range n.links {
		switch a := l.Attrs(); {
		case a.Flags&net.FlagUp == 0:
		case a.Flags&net.FlagLoopback != 0:
			args.LoopbackLinks = append(args.LoopbackLinks, n.loopback(a, conf))
		case len(n.addresses[a.Index]) > 0:
			if err := n.open(&args, l, conf); err != nil {
				return args, err
			}
		}
	}
	return args, nil
}

// isOwn reports whether a namespace is that of this process.
func isOwn(path string) (bool, error) {
	var own, other unix.Stat_t
	if err := unix.Stat("/proc/thread-self/ns/net", &own); err != nil {
		return false, fmt.Errorf("find the network namespace of this process: %w", err)
	}
	if err := unix.Stat(path, &other); err != nil {
		return false, fmt.Errorf("find network namespace %s: %w", path, err)
	}
	return own.Dev == other.Dev && own.Ino == other.Ino, nil
}

// open removes a link's addresses, so that the host kernel does not respond for them, and opens its packet sockets.
func (n *network) open(args *sentryapi.CreateLinksAndRoutesArgs, link netlink.Link, conf *config.Config) error {
	a := link.Attrs()
	for _, addr := range n.addresses[a.Index] {
		if err := n.nl.AddrDel(link, &addr); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) { // it may already be gone
			return fmt.Errorf("remove address %s from link %s: %w", addr.IPNet, a.Name, err)
		}
	}
	l := n.describe(a, conf)
	for range l.NumChannels {
		s, err := private.OpenPacketSocket(net.Interface{Index: a.Index, Name: a.Name}, link, conf.HostGSO)
		if err != nil {
			return fmt.Errorf("open a socket on %s: %w", a.Name, err)
		}
		args.Files = append(args.Files, s.DeviceFile)
		l.GSOMaxSize = s.GSOMaxSize
	}
	if l.GSOMaxSize == 0 && conf.GVisorGSO { // no host GSO, so the sentry segments packets
		l.GSOMaxSize, l.GVisorGSOEnabled = tcpip.GVisorGSOMaxSize, true
	}
	args.FDBasedLinks = append(args.FDBasedLinks, l)
	return nil
}
