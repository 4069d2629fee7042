package filter

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"iter"
	"net"
	"net/netip"
	"os"
	"strconv"
	"syscall"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Constants of the NFLOG protocol, from linux/netfilter/nfnetlink_log.h.
const (
	nflogPacket = unix.NFNL_SUBSYS_ULOG << 8
	nflogConfig = nflogPacket | 1

	nflogAttrCommand = 1
	nflogAttrMode    = 2
	nflogAttrPayload = 9
	nflogAttrPrefix  = 10

	nflogCommandBind = 1
	nflogCopyPacket  = 2
	// nflogHeaderBytes is the size of struct nfgenmsg.
	nflogHeaderBytes = 4
)

// PacketLog is a socket that receives the firewall's decisions. Each read returns one netlink datagram.
type PacketLog = io.ReadCloser

// OpenPacketLog subscribes to an NFLOG group, and returns the socket's file descriptor. That needs CAP_NET_ADMIN, but reading does not.
func OpenPacketLog(group uint16) (int, error) {
	conn, err := netlink.Dial(unix.NETLINK_NETFILTER, nil)
	if err != nil {
		return 0, fmt.Errorf("open netlink: %w", err)
	}
	defer func() { _ = conn.Close() }() // the duplicate keeps the subscription
	attributes, err := netlink.MarshalAttributes([]netlink.Attribute{
		{Type: nflogAttrCommand, Data: []byte{nflogCommandBind}},
		{Type: nflogAttrMode, Data: []byte{0, 0, 0, 0, nflogCopyPacket, 0}}, // the rule sets the length
	})
	if err != nil {
		return 0, err
	}
	_, err = conn.Send(netlink.Message{
		Header: netlink.Header{Type: nflogConfig, Flags: netlink.Request | netlink.Acknowledge},
		Data:   append(binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, unix.NFNETLINK_V0}, group), attributes...),
	})
	if err == nil {
		_, err = conn.Receive()
	}
	if err = errors.Join(err, conn.SetReadBuffer(4<<20), conn.SetOption(netlink.NoENOBUFS, true)); err != nil {
		return 0, fmt.Errorf("subscribe to NFLOG group %d: %w", group, err)
	}
	raw, err := conn.SyscallConn()
	if err != nil {
		return 0, err
	}
	var dup int
	controlErr := raw.Control(func(fd uintptr) { dup, err = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	if err = errors.Join(controlErr, err); err != nil {
		return 0, fmt.Errorf("duplicate the NFLOG socket: %w", err)
	}
	return dup, nil
}

// logPackets copies the firewall's decisions into the egress logs, until the socket is closed.
func (f *Filter) logPackets(from PacketLog) error {
	for buf := make([]byte, 64<<10); ; {
		n, err := from.Read(buf)
		if errors.Is(err, os.ErrClosed) {
			return net.ErrClosed
		}
		if err != nil {
			return fmt.Errorf("read the firewall's log: %w", err)
		}
		for verdict, packet := range LoggedPackets(buf[:n]) {
			f.logPacket(verdict, packet)
		}
	}
}

// LoggedPackets returns the prefix and the start of each packet in a datagram of a PacketLog.
func LoggedPackets(datagram []byte) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		messages, _ := syscall.ParseNetlinkMessage(datagram) // the kernel's messages are well-formed
		for _, m := range messages {
			if m.Header.Type == nflogPacket && len(m.Data) > nflogHeaderBytes && !yield(parseMessage(m.Data[nflogHeaderBytes:])) {
				return
			}
		}
	}
}

func parseMessage(message []byte) (prefix string, packet []byte) {
	attributes, _ := netlink.UnmarshalAttributes(message) // as above
	for _, a := range attributes {
		switch a.Type {
		case nflogAttrPrefix:
			prefix = string(bytes.TrimRight(a.Data, "\x00"))
		case nflogAttrPayload:
			packet = a.Data
		}
	}
	return prefix, packet
}

func (f *Filter) logPacket(verdict string, packet []byte) {
	from, e := ParsePacket(packet)
	sb := f.sandboxAt(from)
	if sb == nil || verdict != types.EgressAllowed && verdict != types.EgressDenied {
		return
	}
	e.Verdict = verdict
	switch d := sb.currentRules().Address(e.Address); {
	case d.Verdict() == verdict:
		e.Rule = d.Rule
	case d.Allowed:
		e.Reason = "the address belongs to this host or to a blocked range"
	}
	sb.log.Append(e)
}

// ParsePacket returns the source and the destination of an IPv4 packet, or zero values. The guest controls its bytes.
func ParsePacket(p []byte) (from netip.Addr, e types.EgressEntry) {
	const minHeaderBytes, fragmentOffset = 20, 0x1fff
	if len(p) < minHeaderBytes || p[0]>>4 != 4 {
		return from, e
	}
	from, e.Address = netip.AddrFrom4([4]byte(p[12:16])), netip.AddrFrom4([4]byte(p[16:20]))
	switch p[9] {
	case unix.IPPROTO_TCP:
		e.Protocol = "tcp"
	case unix.IPPROTO_UDP:
		e.Protocol = "udp"
	case unix.IPPROTO_ICMP:
		e.Protocol = "icmp"
		return from, e
	default:
		e.Protocol = strconv.Itoa(int(p[9]))
		return from, e
	}
	if at := int(p[0]&0xf) * 4; len(p) >= at+4 && binary.BigEndian.Uint16(p[6:])&fragmentOffset == 0 {
		e.Port = binary.BigEndian.Uint16(p[at+2:])
	}
	return from, e
}
