package vminit

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// apply applies a request, except for starting the first process.
func apply(o *Request) error {
	var errs []error
	if !o.Now.IsZero() {
		now := unix.NsecToTimespec(o.Now.UnixNano())
		errs = append(errs, wrap("set the clock", unix.ClockSettime(unix.CLOCK_REALTIME, &now)))
	}
	if len(o.Seed) > 0 {
		errs = append(errs, wrap("reseed the random number generator", reseed(o.Seed)))
	}
	if o.Hostname != "" {
		errs = append(errs, wrap("set the hostname", unix.Sethostname([]byte(o.Hostname))))
	}
	if o.GrowDisk > 0 {
		errs = append(errs, growDisk(o.GrowDisk))
	}
	if o.Network != nil {
		errs = append(errs, wrap("set up the network", o.Network.apply()))
		if len(o.Args) == 0 {
			errs = append(errs, wrap("reset connections", resetConnections()))
		}
	}
	return errors.Join(append(errs, wrap("freeze or thaw the disk", freezeDisk(o.Hold)))...)
}

func wrap(what string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// FIFREEZE and FITHAW, which x/sys lacks.
const fiFreeze, fiThaw = 0xc0045877, 0xc0045878

// freezeDisk flushes and freezes the disk's file system, or thaws it.
func freezeDisk(still bool) error {
	f, err := os.Open(disk)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	request := uint(fiThaw)
	if still {
		request = fiFreeze
	}
	err = unix.IoctlSetInt(int(f.Fd()), request, 0)
	if errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EINVAL) {
		return nil // already in that state
	}
	return err
}

// reseed adds entropy to the kernel's random number generator and forces a reseed.
func reseed(seed []byte) error {
	f, err := os.OpenFile("/dev/urandom", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // nothing is buffered
	const bitsPerByte = 8
	pool := binary.NativeEndian.AppendUint32(nil, uint32(len(seed)*bitsPerByte)) //nolint:gosec // a small length
	pool = binary.NativeEndian.AppendUint32(pool, uint32(len(seed)))             //nolint:gosec // as above
	pool = append(pool, seed...)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.RNDADDENTROPY, uintptr(unsafe.Pointer(&pool[0]))); errno != 0 { //nolint:gosec // the ioctl's argument
		return errno
	}
	return unix.IoctlSetInt(int(f.Fd()), unix.RNDRESEEDCRNG, 0)
}

// link is the VM's only interface besides the loopback.
const link = "eth0"

// apply sets the VM's address and default route. The routes of a previous address disappear with it.
func (n *Network) apply() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }() // nothing was written
	if err := setLinkUp(fd, "lo"); err != nil {
		return err
	}
	for _, s := range []struct {
		request uint
		set     func(*unix.Ifreq) error
	}{
		{unix.SIOCSIFMTU, func(r *unix.Ifreq) error { r.SetUint32(uint32(n.MTU)); return nil }}, //nolint:gosec // an MTU
		{unix.SIOCSIFADDR, func(r *unix.Ifreq) error { return r.SetInet4Addr(n.Address.AsSlice()) }},
		{unix.SIOCSIFNETMASK, func(r *unix.Ifreq) error { return r.SetInet4Addr(net.CIDRMask(31, 32)) }}, //nolint:mnd // point-to-point
	} {
		r, err := unix.NewIfreq(link)
		if err == nil {
			err = s.set(r)
		}
		if err == nil {
			err = unix.IoctlIfreq(fd, s.request, r)
		}
		if err != nil {
			return err
		}
	}
	if err := setLinkUp(fd, link); err != nil {
		return err
	}
	return addDefaultRoute(n.Gateway)
}

func setLinkUp(fd int, name string) error {
	r, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	if err := unix.IoctlIfreq(fd, unix.SIOCGIFFLAGS, r); err != nil {
		return fmt.Errorf("find %s: %w", name, err)
	}
	r.SetUint16(r.Uint16() | unix.IFF_UP)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, r)
}

// addDefaultRoute adds or replaces the default route.
func addDefaultRoute(gateway netip.Addr) error {
	fd, err := unix.Socket(unix.AF_NETLINK, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }() // nothing is buffered
	const attribute = unix.SizeofRtAttr + 4
	m := binary.NativeEndian.AppendUint32(nil, unix.SizeofNlMsghdr+unix.SizeofRtMsg+attribute)
	m = binary.NativeEndian.AppendUint16(m, unix.RTM_NEWROUTE)
	m = binary.NativeEndian.AppendUint16(m, unix.NLM_F_REQUEST|unix.NLM_F_ACK|unix.NLM_F_CREATE|unix.NLM_F_REPLACE)
	m = append(m, make([]byte, 8)...) // sequence number and port ID
	m = append(m, unix.AF_INET, 0, 0, 0, unix.RT_TABLE_MAIN, unix.RTPROT_BOOT, unix.RT_SCOPE_UNIVERSE, unix.RTN_UNICAST, 0, 0, 0, 0)
	m = binary.NativeEndian.AppendUint16(m, attribute)
	m = binary.NativeEndian.AppendUint16(m, unix.RTA_GATEWAY)
	m = append(m, gateway.AsSlice()...)
	return netlinkRequest(fd, m, nil)
}
