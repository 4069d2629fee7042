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
	messages, err := m.conntrack.Execute(netlink.Message{
		// The kernel marks its response as one of several, and only the acknowledgement ends them.
		Header: netlink.Header{Type: unix.NFNL_SUBSYS_CTNETLINK<<8 | nl.IPCTNL_MSG_CT_GET, Flags: netlink.Request | netlink.Acknowledge},
		Data:   append([]byte{unix.AF_INET, unix.NFNETLINK_V0, 0, 0}, f.tuple...),
	})
	if err == nil && len(messages) == 1 { // a kernel that does not
		_, err = m.conntrack.Receive()
	}
	if err != nil || len(messages) == 0 || len(messages[0].Data) < nl.SizeofNfgenmsg {
		return false
	}
	entry := messages[0].Data[nl.SizeofNfgenmsg:]
	for direction, to := range map[uint16]*int64{nl.CTA_COUNTERS_ORIG: &f.Entry.SentBytes, nl.CTA_COUNTERS_REPLY: &f.Entry.ReceivedBytes} {
		_, _ = binary.Decode(attribute(entry, direction, nl.CTA_COUNTERS_BYTES), binary.BigEndian, to) // missing if accounting was off
	}
	state := attribute(entry, nl.CTA_PROTOINFO, nl.CTA_PROTOINFO_TCP, nl.CTA_PROTOINFO_TCP_STATE)
	return len(state) == 0 || state[0] < tcpLastAck || state[0] > tcpClose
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
