package private

import (
	"net"
	"os"
	"reflect"
	"sync/atomic"
	"unsafe"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	hostlink "github.com/vishvananda/netlink"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/lisafs"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/limits"
	"gvisor.dev/gvisor/pkg/sentry/socket/netlink"
	"gvisor.dev/gvisor/pkg/tcpip/stack"
	"gvisor.dev/gvisor/pkg/timing"
	"gvisor.dev/gvisor/runsc/boot/sentryapi"
	"gvisor.dev/gvisor/runsc/config"
)

// A method's receiver is its first parameter. A caller imports the package that defines the symbol.

// SetUpChroot gives the process an empty root with its own /proc.
//
//go:linkname SetUpChroot gvisor.dev/gvisor/runsc/cmd/sentry/sentrycmd.setUpChroot
func SetUpChroot(spec *specs.Spec, conf *config.Config, timer *timing.Timer) error

// SampleClocks samples the host's clocks. It requires TimekeeperMu.
//
//go:linkname SampleClocks gvisor.dev/gvisor/pkg/sentry/kernel.(*Timekeeper).update
func SampleClocks(t *kernel.Timekeeper, parked bool)

// EvictImageDentries empties the dentry cache of an EROFS file system.
//
//go:linkname EvictImageDentries gvisor.dev/gvisor/pkg/sentry/fsimpl/erofs.(*filesystem).evictAllCachedDentries
func EvictImageDentries(fs unsafe.Pointer, ctx context.Context) //nolint:revive // the receiver comes first

// LookupControlFD returns a reference to the file that a request names.
//
//go:linkname LookupControlFD gvisor.dev/gvisor/pkg/lisafs.(*Connection).lookupControlFD
func LookupControlFD(c *lisafs.Connection, id lisafs.FDID) (*lisafs.ControlFD, error)

// NetlinkProtocols is the table of netlink protocols. gVisor's API cannot replace an entry.
//
//go:linkname NetlinkProtocols gvisor.dev/gvisor/pkg/sentry/socket/netlink.protocols
var NetlinkProtocols map[int]netlink.Provider //nolint:gochecknoglobals // gVisor's own variable

// SettableLimits are the resource limits that a process may set.
//
//go:linkname SettableLimits gvisor.dev/gvisor/pkg/sentry/syscalls/linux.setableLimits
var SettableLimits map[limits.LimitType]struct{} //nolint:gochecknoglobals // as above

// ReleaseFragments drops packets whose reassembly has timed out. It requires FragmentsMu.
//
//go:linkname ReleaseFragments gvisor.dev/gvisor/pkg/tcpip/network/internal/fragmentation.(*Fragmentation).releaseReassemblersLocked
func ReleaseFragments(fragments unsafe.Pointer)

// SendData sends what a TCP connection has queued, and starts its timers. It requires the lock of the endpoint.
//
//go:linkname SendData gvisor.dev/gvisor/pkg/tcpip/transport/tcp.(*sender).sendData
func SendData(sender unsafe.Pointer)

// RuleTable returns a rule table in the format that iptables reads.
//
//go:linkname RuleTable gvisor.dev/gvisor/pkg/sentry/socket/netfilter.convertNetstackToBinary4
func RuleTable(s *stack.Stack, name linux.TableName) (linux.KernelIPTGetEntries, linux.IPTGetinfo, error)

// TypeFingerprint returns the hash of all registered types. A checkpoint loads only in a sentry with the same hash.
//
//go:linkname TypeFingerprint gvisor.dev/gvisor/pkg/state.schemaFingerprint
func TypeFingerprint() uint64

// CachedFingerprint is the result of TypeFingerprint. Each registration clears it.
//
//go:linkname CachedFingerprint gvisor.dev/gvisor/pkg/state.fingerprint
var CachedFingerprint atomic.Uint64 //nolint:gochecknoglobals // as above

// SavedTypes contains the registered types by their names in checkpoints.
//
//go:linkname SavedTypes gvisor.dev/gvisor/pkg/state.globalTypeDatabase
var SavedTypes map[string]reflect.Type //nolint:gochecknoglobals // as above

// JoinNetwork moves the calling goroutine into a network namespace.
//
//go:linkname JoinNetwork gvisor.dev/gvisor/runsc/sandbox.joinNetNS
func JoinNetwork(path string) (leave func(), err error)

// OpenPacketSocket opens a socket for all packets of a link.
//
//go:linkname OpenPacketSocket gvisor.dev/gvisor/runsc/sandbox.createSocket
func OpenPacketSocket(i net.Interface, link hostlink.Link, hostGSO bool) (*PacketSocket, error)

// CollectLinks describes the current network namespace. Only a test uses it.
//
//go:linkname CollectLinks gvisor.dev/gvisor/runsc/sandbox.collectLinksAndRoutes
func CollectLinks(conf *config.Config, disableIPv6, excludeRDMA bool) (sentryapi.CreateLinksAndRoutesArgs, error)

// PacketSocket has the layout of gVisor's socketEntry.
type PacketSocket struct {
	DeviceFile *os.File
	GSOMaxSize uint32
}
