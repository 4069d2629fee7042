package daemon

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/egress"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/node/v1/nodev1connect"
	"github.com/cloister-dev/cloister/internal/server/projects"
)

// reservedDestinations returns what no project can be granted on this host.
func reservedDestinations(cfg *config.Config) projects.Reserved {
	return projects.Reserved{Guests: []netip.Prefix{cfg.Range(), cfg.Overlay()}, Listeners: func() []netip.AddrPort { return ownPorts(cfg) }}
}

// ownPorts returns each port in the settings on each IPv4 address of the host.
func ownPorts(cfg *config.Config) (out []netip.AddrPort) {
	addresses, _ := net.InterfaceAddrs() // a node cannot run without netlink
	for _, address := range addresses {
		p, _ := netip.ParsePrefix(address.String())
		if a := p.Addr(); !a.Is4() || a.IsLoopback() || cfg.Range().Contains(a) {
			continue
		}
		for _, listen := range []string{
			cfg.APIAddr, cfg.ProxyAddr, cfg.DebugAddr, cfg.MetricsAddr, cfg.VMSSHAddr, cfg.DNSAddr,
			cfg.ClusterAddr, cfg.LinkAddr, cfg.StoreAddr, cfg.NodeAddr, cfg.OverlayAddr, cfg.MemberAddr,
		} {
			_, text, _ := net.SplitHostPort(listen) // an empty setting has no port
			if port, err := strconv.ParseUint(text, 10, 16); err == nil {
				out = append(out, netip.AddrPortFrom(p.Addr(), uint16(port)))
			}
		}
	}
	return out
}

// ownListeners is ownPorts for a message to the server.
func ownListeners(cfg *config.Config) (out []string) {
	for _, at := range ownPorts(cfg) {
		out = append(out, at.String())
	}
	return out
}

// serviceList has the private services of all projects, as the server sends them.
type serviceList struct {
	Version  string            `json:"version"`
	Projects map[string]string `json:"projects"`
}

// serviceFollower is a node's client for the server that applies the private services in its responses. It stores them, so that a restart
// cuts no connection.
type serviceFollower struct {
	nodev1connect.NodeServiceClient
	cfg     *config.Config
	network *egress.Node
	path    string
	log     *slog.Logger

	// mu is held while a list is applied.
	mu      sync.Mutex
	version string
}

// followServices applies the stored services. Call it before the node adopts its sandboxes.
func (env *environment) followServices(ctx context.Context, n *nodeRole) {
	f := &serviceFollower{NodeServiceClient: n.uplink.NodeServiceClient, cfg: env.cfg, network: n.network, path: env.path("node", "services.json"), log: env.log}
	n.uplink.NodeServiceClient = f
	var stored serviceList
	text, err := os.ReadFile(f.path)
	if err == nil {
		err = json.Unmarshal(text, &stored)
	}
	if err == nil {
		err = f.apply(ctx, stored)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		env.log.WarnContext(ctx, "private services stay closed until the server responds", slog.Any("err", err))
	}
}

// apply omits what is reserved on this host, whose settings may differ from the server's.
func (f *serviceFollower) apply(ctx context.Context, l serviceList) error {
	all, own := types.Services{}, ownPorts(f.cfg)
	for name, text := range l.Projects {
		list, _ := types.ParseServices(text) // an invalid list grants nothing
		all[types.ParseProject(name)] = slices.DeleteFunc(list, func(o types.Opening) bool {
			return slices.Contains(own, o.To) || f.cfg.Range().Contains(o.To.Addr()) || f.cfg.Overlay().Contains(o.To.Addr())
		})
	}
	err := f.network.SetServices(ctx, all)
	if err == nil {
		f.version = l.Version
	}
	return err
}

// store removes the previous list if it cannot write the new one, so that a restart restores no revoked service.
func (f *serviceFollower) store(l serviceList) error {
	text, err := json.Marshal(l)
	if err == nil {
		err = durable.Write(f.path, text, 0o600)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.path))
	}
	return nil
}

// Register adds the daemon's own ports to a registration.
func (f *serviceFollower) Register(ctx context.Context, req *nodev1.RegisterRequest) (*nodev1.RegisterResponse, error) {
	req.Listeners = ownListeners(f.cfg)
	return f.NodeServiceClient.Register(ctx, req)
}

// Report applies the services in the response. After a failure, the next report retries.
func (f *serviceFollower) Report(ctx context.Context, req *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	f.mu.Lock()
	req.ServicesVersion = new(f.version)
	f.mu.Unlock()
	resp, err := f.NodeServiceClient.Report(ctx, req)
	if err != nil || resp.GetServicesVersion() == req.GetServicesVersion() {
		return resp, err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	l := serviceList{Version: resp.GetServicesVersion(), Projects: resp.GetServices()}
	if err := errors.Join(f.store(l), f.apply(ctx, l)); err != nil {
		f.log.WarnContext(ctx, "private services not stored or not applied", slog.Any("err", err))
	}
	return resp, nil
}
