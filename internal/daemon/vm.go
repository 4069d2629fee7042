package daemon

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/image/debiandisk"
	"github.com/cloister-dev/cloister/internal/image/debootstrap"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/node/agent"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/overlay/relay"
	"github.com/cloister-dev/cloister/internal/node/vmm"
	"github.com/cloister-dev/cloister/internal/node/vmm/firmware"
	"github.com/cloister-dev/cloister/internal/node/vmm/service"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1/vmv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/vms"
	"github.com/cloister-dev/cloister/internal/server/vms/sshgateway"
)

// buildVMs builds the node's VM manager, and advertises VM support if the host has it.
func (rs *roles) buildVMs(ctx context.Context, n *nodeRole, jr *journal.Journal, cfg *agent.Config) error {
	_, memory, err := capacityOf(rs.cfg)
	if err != nil {
		return err
	}
	n.emulation = rs.loadEmulationPolicy()
	cfg.RequireKVM = n.emulation.set
	n.vms, err = vmm.New(ctx, vmm.Config{
		MemoryBytes: memory, MemoryOvercommit: rs.cfg.OvercommitVMMemory, MayEmulate: n.emulation.check, Disk: rs.disk,
		Dir: rs.path("node", "vms"), Node: jr.NodeID(), Cgroups: n.engine.Groups(), Networks: n.network, Capacity: vmCapacity{n}, Resolvers: n.network.Resolvers, Logger: rs.log,
		Agent: func() ([]byte, error) {
			read, err := rs.binaries.agent(context.WithoutCancel(ctx))
			if err != nil {
				return nil, err
			}
			return read()
		},
	})
	if err != nil {
		return fmt.Errorf("open the VM manager: %w", err)
	}
	rs.closers = append(rs.closers, func() error { n.vms.Close(); return nil })
	tools, err := n.vms.Tools()
	if err != nil {
		cfg.LacksEngine(vms.EngineName, err)
		return nil // the node runs without VMs
	}
	cfg.Engines = append(cfg.Engines, engine.Caps{Name: vms.EngineName, Version: tools.Version, Capabilities: []string{string(tools.Accel)}})
	labels := map[string]string{vms.LabelAccel: string(tools.Accel), vms.LabelNetworks: "true", vms.LabelHardware: "true"}
	if _, err := firmware.Find(false); err == nil {
		labels[vms.LabelUEFI] = "true"
	}
	if _, err := vmm.FindTPM(); err == nil {
		labels[vms.LabelTPM] = "true"
	}
	maps.Copy(labels, cfg.Labels)
	cfg.Labels = labels
	return nil
}

// vmCapacity allocates through the node's agent, which is built after the VM manager.
type vmCapacity struct{ node *nodeRole }

func (c vmCapacity) Allocate(ctx context.Context, what string, size types.Resources) error {
	return c.node.agent.Allocate(ctx, what, size)
}

func (c vmCapacity) Adjust(ctx context.Context, by types.Resources) error {
	return c.node.agent.Adjust(ctx, by)
}

// buildHandlers builds the node's RPC and artifact handlers.
func (n *nodeRole) buildHandlers() {
	svc := service.New(n.vms, n.agent.Load, n.agent)
	n.vmService = svc
	commands, artifacts := http.NewServeMux(), http.NewServeMux()
	commands.Handle(agentv1connect.NewAgentServiceHandler(n.agent, wire.WithCodes()))
	commands.Handle(vmv1connect.NewMachineServiceHandler(svc, wire.WithCodes()))
	artifacts.Handle("/", n.agent.Artifacts())
	artifacts.Handle("/vms/", svc.Files(func(ctx context.Context) bool {
		m, ok := link.MemberFrom(ctx)
		return ok && m.Role == types.RoleServer
	}))
	artifacts.Handle(relay.Path, n.network.RelayHandler())
	n.commands, n.artifacts = commands, artifacts
}

// vmService returns a node's VM service client, or false if the node is not connected.
func (f *nodeClients) vmService(id types.NodeID) (vmv1connect.MachineServiceClient, bool) {
	if f.local != nil && id == f.local.agent.NodeID() {
		return wire.LocalMachine(f.local.vmService), true
	}
	l := f.links.Load()
	if l == nil || !l.hub.Connected(types.Member{Role: types.RoleNode, ID: string(id)}) {
		return nil, false
	}
	return vmv1connect.NewMachineServiceClient(l.hub.NodeClient(id), link.BaseURL), true
}

// makeDebianDisk builds a Debian disk image for VMs. It shares the package cache with Debian templates.
func (env *environment) makeDebianDisk(ctx context.Context, suite, dir string, report func(done float64)) (string, error) {
	b := debootstrap.New(env.cfg.CacheDir, env.log)
	return debiandisk.Make(ctx, b, suite, dir, func(done float64, message string) {
		report(done)
		if message != "" {
			env.log.DebugContext(ctx, "building a VM image from packages", slog.String("suite", suite), slog.String("step", message))
		}
	})
}

// sshGatewayAddress returns the HOST:PORT at which clients reach the SSH gateway, or "" if it is disabled.
func sshGatewayAddress(cfg *config.Config) string {
	host, port, err := net.SplitHostPort(cfg.VMSSHAddr)
	if err != nil {
		return ""
	}
	if ip, err := netip.ParseAddr(host); host == "" || err == nil && ip.IsUnspecified() {
		api, err := url.Parse(cfg.PublicAPIURL)
		if err != nil {
			return ""
		}
		host = api.Hostname()
	}
	return net.JoinHostPort(host, port)
}

// sshConnections limits concurrent connections to the SSH gateway.
const sshConnections = 4096

// openSSHGateway opens the SSH gateway for VMs, if vm-ssh-addr is set.
func (rs *roles) openSSHGateway(ctx context.Context) error {
	if rs.cfg.VMSSHAddr == "" {
		return nil
	}
	l, err := rs.listeners.listenPublic(ctx, "vm-ssh-addr", rs.cfg.VMSSHAddr)
	if err != nil {
		return err
	}
	l = socket.Limit(l, sshConnections)
	attrs, serve := []any{slog.String("addr", l.Addr().String())}, func(ctx context.Context, l net.Listener) error { return rs.group.elector.ServeSSH(ctx, l) }
	if rs.server != nil {
		gateway, err := rs.server.sshGateway(ctx)
		if err != nil {
			return errors.Join(err, l.Close())
		}
		attrs, serve = append(attrs, slog.String("host_key", gateway.Fingerprint())), gateway.Serve
	}
	rs.log.InfoContext(ctx, "VM SSH gateway listening", attrs...)
	rs.listeners.add(&endpoint{name: "vm-ssh-addr", listener: l, serve: func(ctx context.Context, _ time.Duration) error { return serve(ctx, l) }})
	return nil
}

func (s *serverRole) sshGateway(ctx context.Context) (*sshgateway.Gateway, error) {
	seed, err := s.store.Secret(ctx, "machine-ssh-host", ed25519.SeedSize)
	if err != nil {
		return nil, fmt.Errorf("read the SSH host key: %w", err)
	}
	return sshgateway.New(s.VMs, seed, s.host.log)
}
