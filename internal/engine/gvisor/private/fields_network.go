package private

import (
	"gvisor.dev/gvisor/pkg/sync"
	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/ports"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
)

const (
	bridge      = "pkg/tcpip/stack.BridgeEndpoint"
	fragments   = "pkg/tcpip/network/internal/fragmentation.Fragmentation"
	tcpEndpoint = "pkg/tcpip/transport/tcp.Endpoint"
	udpEndpoint = "pkg/tcpip/transport/udp.endpoint"
)

// The network stack.
//
//nolint:gochecknoglobals // declarations
var (
	StackResumable = field[[]stack.ResumableEndpoint]("pkg/tcpip/stack.Stack", "resumableEndpoints")
	StackRestored  = field[[]stack.RestoredEndpoint]("pkg/tcpip/stack.Stack", "restoredEndpoints")
	StackTunnels   = opaque("pkg/tcpip/stack.Stack", "preservedNICs", "map[tcpip.NICID]*nic")

	TrackedConnections = field[stack.ConnTrack]("pkg/tcpip/stack.IPTables", "connections")

	BridgeTable = field[map[stack.BridgeFDBKey]stack.BridgeFDBEntry](bridge, "fdbTable")
	VethPair    = opaque("pkg/tcpip/link/veth.Endpoint", "veth", "*veth")
	NestedLink  = field[stack.LinkEndpoint]("pkg/tcpip/link/nested.Endpoint", "child")

	IPv4Fragments    = opaque("pkg/tcpip/network/ipv4.protocol", "fragmentation", "*fragmentation.Fragmentation")
	IPv6Fragments    = opaque("pkg/tcpip/network/ipv6.protocol", "fragmentation", "*fragmentation.Fragmentation")
	FragmentsMu      = field[sync.Mutex](fragments, "mu")
	FragmentsJob     = field[*tcpip.Job](fragments, "releaseJob")
	FragmentsPending = opaque(fragments, "reassemblers", "map[FragmentID]*reassembler")
	JobFunc          = field[func()]("pkg/tcpip.Job", "fn")

	SocketEndpoint = field[tcpip.Endpoint]("pkg/sentry/socket/netstack.sock", "Endpoint")
	TCPError       = field[tcpip.Error](tcpEndpoint, "hardError")
	TCPNetworks    = field[[]tcpip.NetworkProtocolNumber](tcpEndpoint, "effectiveNetProtos")
	TCPPortFlags   = field[ports.Flags](tcpEndpoint, "boundPortFlags")
	TCPDevice      = field[tcpip.NICID](tcpEndpoint, "boundBindToDevice")
	TCPStack       = field[*stack.Stack](tcpEndpoint, "stack")
	TCPLink        = field[tcpip.NICID](tcpEndpoint, "boundNICID")
	TCPOffload     = field[stack.GSO](tcpEndpoint, "gso")
	TCPTerminate   = field[bool](tcpEndpoint, "terminateAtRestore")
	TCPSender      = opaque(tcpEndpoint, "snd", "*sender")
	UDPInfo        = field[stack.TransportEndpointInfo](udpEndpoint, "net.info")
	UDPPort        = field[uint16](udpEndpoint, "localPort")
	UDPNetworks    = field[[]tcpip.NetworkProtocolNumber](udpEndpoint, "effectiveNetProtos")
	UDPPortFlags   = field[ports.Flags](udpEndpoint, "boundPortFlags")
	UDPDevice      = field[tcpip.NICID](udpEndpoint, "boundBindToDevice")

	SenderSegmentSize = field[int]("pkg/tcpip/transport/tcp.sender", "TCPSenderState.MaxPayloadSize")
)
