package meter

import (
	"encoding/binary"
	"slices"

	"github.com/mdlayher/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Constants from linux/netfilter/nfnetlink_conntrack.h and nf_conntrack_tcp.h that package nl lacks.
const (
	attrICMPID, attrICMPType, attrICMPCode = 4, 5, 6
	// From LAST_ACK to CLOSE, both sides have closed a connection, or one has reset it.
	tcpLastAck, tcpClose = 6, 8
)

// tupleOf returns the netlink attribute that identifies the connection of an IPv4 packet, or "". The guest controls the packet's bytes.
func tupleOf(p []byte) string {
	const minHeaderBytes, transportBytes = 20, 8
	if len(p) < minHeaderBytes || p[0]>>4 != 4 || len(p) < int(p[0]&0xf)*4+transportBytes {
		return ""
	}
	transport, tuple := p[int(p[0]&0xf)*4:], nl.NewRtAttr(nl.CTA_TUPLE_ORIG|unix.NLA_F_NESTED, nil)
	addresses, protocol := tuple.AddRtAttr(nl.CTA_TUPLE_IP|unix.NLA_F_NESTED, nil), tuple.AddRtAttr(nl.CTA_TUPLE_PROTO|unix.NLA_F_NESTED, nil)
	addresses.AddRtAttr(nl.CTA_IP_V4_SRC, p[12:16])
	addresses.AddRtAttr(nl.CTA_IP_V4_DST, p[16:20])
	protocol.AddRtAttr(nl.CTA_PROTO_NUM, p[9:10])
	if p[9] == unix.IPPROTO_ICMP {
		protocol.AddRtAttr(attrICMPType, transport[0:1])
		protocol.AddRtAttr(attrICMPCode, transport[1:2])
		protocol.AddRtAttr(attrICMPID, transport[4:6])
	} else { // the kernel ignores them for a protocol without ports
		protocol.AddRtAttr(nl.CTA_PROTO_SRC_PORT, transport[0:2])
		protocol.AddRtAttr(nl.CTA_PROTO_DST_PORT, transport[2:4])
	}
	return string(tuple.Serialize())
}

// read updates a connection's counts, and reports whether it is still open.
func (m *Meter) read(f *Flow) bool {
	entry := m.query(f.tuple)
	if entry == nil {
		return false
	}
	for direction, to := range map[uint16]*int64{nl.CTA_COUNTERS_ORIG: &f.Entry.SentBytes, nl.CTA_COUNTERS_REPLY: &f.Entry.ReceivedBytes} {
		_, _ = binary.Decode(attribute(entry, direction, nl.CTA_COUNTERS_BYTES), binary.BigEndian, to) // missing if accounting was off
	}
	state := attribute(entry, nl.CTA_PROTOINFO, nl.CTA_PROTOINFO_TCP, nl.CTA_PROTOINFO_TCP_STATE)
	return len(state) == 0 || state[0] < tcpLastAck || state[0] > tcpClose
}

// query returns the attributes of a connection, or nil if the kernel does not track it. The kernel responds during the write, with one
// message. It marks that as one of several, so a netlink.Conn would wait for the others forever.
func (m *Meter) query(tuple string) []byte {
	const headerBytes = unix.NLMSG_HDRLEN + nl.SizeofNfgenmsg
	request := nl.NewNetlinkRequest(unix.NFNL_SUBSYS_CTNETLINK<<8|nl.IPCTNL_MSG_CT_GET, 0)
	request.AddRawData(append([]byte{unix.AF_INET, unix.NFNETLINK_V0, 0, 0}, tuple...))
	if _, err := unix.Write(m.conntrack, request.Serialize()); err != nil {
		return nil
	}
	n, _, err := unix.Recvfrom(m.conntrack, m.buf, unix.MSG_DONTWAIT)
	if err != nil || n < headerBytes || binary.NativeEndian.Uint16(m.buf[4:]) == unix.NLMSG_ERROR {
		return nil
	}
	return m.buf[headerBytes:n]
}

// attribute returns the data of a nested attribute, or nil.
func attribute(data []byte, path ...uint16) []byte {
	for _, kind := range path {
		all, _ := netlink.UnmarshalAttributes(data) // the kernel's messages are well-formed
		i := slices.IndexFunc(all, func(a netlink.Attribute) bool { return a.Type&nl.NLA_TYPE_MASK == kind })
		if i < 0 {
			return nil
		}
		data = all[i].Data
	}
	return data
}
