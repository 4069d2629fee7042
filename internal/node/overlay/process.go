package overlay

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/ipc"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/cloister-dev/cloister/internal/lib/confine"
)

const (
	// processName is argv[0] of the userspace WireGuard process.
	processName = "cloister-tunnel"
	// ProcessMemory is that process's memory limit in bytes. Packets that do not fit are dropped.
	ProcessMemory = 256 << 20
)

// socketPath returns the conventional path of a userspace WireGuard link's configuration socket.
func socketPath(link string) string { return "/var/run/wireguard/" + link + ".sock" }

// IsHelperProcess reports whether this process was started as one of the overlay's helpers, which outlive the daemon.
func IsHelperProcess() bool {
	return slices.Contains([]string{processName, fallbackName}, filepath.Base(os.Args[0]))
}

// Main runs the tunnel until its link is deleted, or runs the fallback DNS server. It returns the exit code.
func Main() int {
	do := runUserspaceTunnel
	if filepath.Base(os.Args[0]) == fallbackName {
		do = runFallbackDNS
	}
	if err := do(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// runUserspaceTunnel runs the userspace tunnel. Its arguments are the link's name, its MTU and the port.
func runUserspaceTunnel(args []string) error {
	if len(args) != 3 {
		return fmt.Errorf("%s: expected LINK MTU PORT, got %q", processName, args)
	}
	mtu, err := strconv.Atoi(args[1])
	if err != nil {
		return fmt.Errorf("MTU: %w", err)
	}
	debug.SetMemoryLimit(ProcessMemory / 4 * 3)
	link, err := openLink(args[0], mtu)
	if err != nil {
		return err
	}
	dev := device.NewDevice(link, conn.NewDefaultBind(), device.NewLogger(device.LogLevelError, ""))
	defer dev.Close()
	if err := dev.IpcSet("listen_port=" + args[2] + "\n"); err != nil {
		return fmt.Errorf("port %s: %w", args[2], err)
	}
	if err := dev.Up(); err != nil {
		return fmt.Errorf("open UDP port %s for overlay traffic: %w; choose another port with overlay-addr", args[2], err)
	}
	file, err := ipc.UAPIOpen(args[0])
	if err != nil {
		return fmt.Errorf("open the configuration socket: %w", err)
	}
	settings, err := net.FileListener(file)
	if err != nil {
		return fmt.Errorf("listen on the configuration socket: %w", err)
	}
	if err := errors.Join(file.Close(), dropPrivileges()); err != nil {
		return err
	}
	go func() {
		for {
			c, err := settings.Accept()
			if err != nil {
				return
			}
			go dev.IpcHandle(c)
		}
	}()
	<-dev.Wait()
	return nil
}

// alwaysUpDevice is a TUN device that hides up and down events. The events from its creation would make the WireGuard device drop the sessions that
// it has just established.
type alwaysUpDevice struct {
	tun.Device
	events chan tun.Event
}

// Events reports only MTU changes.
func (s *alwaysUpDevice) Events() <-chan tun.Event { return s.events }

func openLink(name string, mtu int) (tun.Device, error) {
	created, err := tun.CreateTUN(name, mtu)
	if err != nil {
		return nil, fmt.Errorf("create link %s: %w", name, err)
	}
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetUp(link)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set link %s up: %w", name, err), created.Close())
	}
	s := &alwaysUpDevice{Device: created, events: make(chan tun.Event)}
	go func() {
		defer close(s.events)
		for e := range created.Events() {
			if e&tun.EventMTUUpdate != 0 {
				s.events <- tun.EventMTUUpdate
			}
		}
	}()
	return s, nil
}

// dropPrivileges switches to the unprivileged user before the process parses network input.
func dropPrivileges() error {
	return errors.Join(confine.SetUser(confine.OverlayUser), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
}
