package daemon

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/engine/container"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/loopfs"
	"github.com/cloister-dev/cloister/internal/proxy"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Preflight checks whether this host can run with the settings. Resources in use by a running daemon of the same data directory are treated
// as free.
func Preflight(ctx context.Context, cfg *config.Config) []preflight.Finding {
	s := preflight.Settings{
		DataDir: cfg.DataDir, NodeDir: filepath.Join(cfg.DataDir, "node"), Directories: Directories(cfg.DataDir), Image: loopfs.Wanted(storageSettings(cfg)), Range: cfg.Range(),
		Overlaps:       func() ([]preflight.Overlap, error) { return overlaps(ctx, cfg) },
		Resolvers:      func() []netip.Addr { return resolvers(cfg) },
		StorageClients: func() []preflight.StorageClient { return storageClients(cfg) },

		Incoming: incoming(cfg),
		Secrets:  append([]string{filepath.Join(cfg.DataDir, "admin.key"), filepath.Join(cfg.DataDir, "env.key")}, cfg.SecretFiles()...),
	}
	s.Clustered, s.NoConnectionLimit = clustered(cfg), cfg.SandboxConnections == 0
	if len(cfg.ContainerProjects) > 0 {
		s.Containers = func(ctx context.Context) (string, error) {
			runc, err := container.Check(ctx)
			return runc.Version, err
		}
	}
	if cfg.TLSCert != "" {
		s.Certificate = func() (time.Time, error) {
			cert, err := proxy.LoadCertificate(cfg.TLSCert, cfg.TLSKey, nil)
			if err != nil {
				return time.Time{}, err
			}
			return cert.Expires(), nil
		}
	}
	for setting, addr := range portsOf(cfg) {
		if addr != "" {
			s.Listeners = append(s.Listeners, preflight.Listener{Setting: setting, Addr: addr})
		}
	}
	held, running := datadir.HolderOf(cfg.DataDir)
	s.NodeRuns = running && held.Node != ""
	s.Node, s.DockerForwarding = string(held.Node), cfg.DockerForwarding
	if s.DaemonPID = held.PID; !running {
		s.DaemonPID = 0
		s.UDPListeners = []preflight.Listener{{Setting: "overlay-addr", Addr: cfg.OverlayAddr}}
		if discovery.WasLaunched(cfg.DataDir) {
			s.UDPListeners = append(s.UDPListeners, preflight.Listener{Setting: "member-addr", Addr: cfg.MemberAddr})
		}
	}
	if many := multiHostPorts(cfg); cfg.ServerOnly {
		s.Listeners = append(s.Listeners, many...)
	} else {
		s.MultiHostListeners = many
	}
	return slices.Concat(preflight.Run(ctx, s), noexecFindings(cfg), reserveFindings(cfg), storeDiskFindings(cfg), gpuFindings(ctx, cfg))
}

// portsOf returns the listen addresses of the data directory's role, by setting. A host that has not joined is treated as a server.
func portsOf(cfg *config.Config) map[string]string {
	ports := map[string]string{"debug-addr": cfg.DebugAddr, "metrics-addr": cfg.MetricsAddr, "dns-addr": cfg.DNSAddr}
	if discovery.WasLaunched(cfg.DataDir) {
		ports["member-addr"] = cfg.MemberAddr
	}
	id, err := join.OpenIdentity(cfg.DataDir)
	switch {
	case err != nil:
		ports["api-addr"], ports["proxy-addr"], ports["vm-ssh-addr"] = cfg.APIAddr, cfg.ProxyAddr, cfg.VMSSHAddr
	case id.Member().Role == types.RoleNode:
		ports["node-addr"] = cfg.NodeAddr
	default:
		ports["proxy-addr"] = cfg.ProxyAddr
	}
	return ports
}

// multiHostPorts returns the addresses that a host that has not joined would listen on in a multi-host cluster, as the server or as a node. A
// server with a node opens its port only when the first token is created.
func multiHostPorts(cfg *config.Config) []preflight.Listener {
	if _, err := join.OpenIdentity(cfg.DataDir); err == nil {
		return nil
	}
	out := []preflight.Listener{{Setting: "cluster-addr", Addr: cfg.ClusterAddr}}
	if cfg.NodeAddr != "" && !cfg.ServerOnly && !datadir.IsServer(cfg.DataDir) {
		out = append(out, preflight.Listener{Setting: "node-addr", Addr: cfg.NodeAddr})
	}
	return out
}

// incoming returns the ports that other hosts must reach. For a host without a role, it returns the ports of all roles that it could get.
func incoming(cfg *config.Config) []string {
	is, _ := join.ReadState(cfg.DataDir) // an unreadable directory has no role
	fresh := is.Role == ""
	launched := fresh || discovery.WasLaunched(cfg.DataDir)
	var out []string
	add := func(needed bool, addr, protocol string) {
		if _, port, err := net.SplitHostPort(addr); needed && err == nil {
			out = append(out, port+"/"+protocol)
		}
	}
	add(fresh || is.Role == types.RoleServer, cfg.ClusterAddr, "tcp")
	replicated := store.IsReplicated(datadir.StoreDir(cfg.DataDir))
	add(fresh || is.Role == types.RoleNode || replicated && !cfg.ServerOnly, cfg.NodeAddr, "tcp")
	add(fresh || replicated, cfg.StoreAddr, "tcp")
	add(is.Role == types.RoleProxy, cfg.LinkAddr, "tcp")
	add(is.Role != types.RoleProxy && !cfg.ServerOnly, cfg.OverlayAddr, "udp")
	add(launched, cfg.MemberAddr, "tcp")
	add(launched, cfg.MemberAddr, "udp")
	return out
}

// overlaps returns the host's conflicts with the sandbox address ranges.
func overlaps(ctx context.Context, cfg *config.Config) ([]preflight.Overlap, error) {
	name := nodeName(ctx, cfg)
	found, err := guestnet.Conflicts(guestnet.ForGuests, cfg.Range(), name)
	if err != nil {
		return nil, err
	}
	overlay := plannedOverlay(cfg)
	between, err := guestnet.Conflicts(guestnet.ForOverlay, overlay, name)
	if err != nil {
		return nil, err
	}
	out := make([]preflight.Overlap, 0, len(found))
	for _, c := range found {
		out = append(out, preflight.Overlap{Kind: c.Kind, Text: c.Text, Remedy: c.Remedy})
	}
	if overlay.Overlaps(cfg.Range()) {
		out = append(out, preflight.Overlap{
			Kind: preflight.OverlapNetworks, Text: fmt.Sprintf("overlay-range %s overlaps network-range %s: this node cannot run sandboxes in networks", cfg.Overlay(), cfg.Range()),
			Remedy: "choose another overlay-range on the server",
		})
	}
	for _, c := range between {
		out = append(out, preflight.Overlap{Kind: preflight.OverlapNetworks, Text: c.Text, Remedy: c.Remedy})
	}
	return out, nil
}

// nodeName returns the ID of the data directory's node, or "" if it has none yet.
func nodeName(ctx context.Context, cfg *config.Config) string {
	if h, running := datadir.HolderOf(cfg.DataDir); running {
		return string(h.Node)
	}
	path := datadir.JournalPath(cfg.DataDir)
	if _, err := os.Stat(path); err != nil {
		return ""
	}
	jr, err := journal.Open(ctx, path, journal.Options{})
	if err != nil {
		return ""
	}
	defer func() { _ = jr.Close() }() // nothing was written
	return string(jr.NodeID())
}

// clustered reports whether the host is known to be part of a multi-host cluster.
func clustered(cfg *config.Config) bool {
	is, _ := join.ReadState(cfg.DataDir) // an unreadable directory has no role
	return is.Role == types.RoleNode || is.Role == types.RoleProxy || is.Role != "" && cfg.ServerOnly || discovery.WasLaunched(cfg.DataDir)
}

// Directories returns the subdirectories that Cloister uses in a data directory, whether or not they exist.
func Directories(dataDir string) []string {
	var out []string
	for _, name := range []string{"node", "server", join.IdentityDir, "cache", "tls"} {
		out = append(out, filepath.Join(dataDir, name))
	}
	return out
}
