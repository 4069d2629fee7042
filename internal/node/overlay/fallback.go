package overlay

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/pidfd"
	"github.com/cloister-dev/cloister/internal/node/egress/policy"
)

const (
	// fallbackName is argv[0] of the fallback DNS server. It runs while the daemon is stopped, because sandboxes keep running and have no
	// other DNS server.
	fallbackName = "cloister-names"
	// fallbackFile is its PID file in the node's directory.
	fallbackFile = "names.json"
	// fallbackMemory is its memory limit in bytes.
	fallbackMemory = 96 << 20
	// endTimeout limits the wait for it to exit.
	endTimeout = 5 * time.Second
)

// dnsSnapshot is the data that the fallback server serves: the state at the time the daemon stopped.
type dnsSnapshot struct {
	Resolvers []netip.Addr          `json:"resolvers"`
	Within    netip.Prefix          `json:"within"`
	Here      []entry               `json:"here"`
	Away      []types.NetworkMember `json:"away"`
	Named     []types.NetworkMember `json:"named"`
	Linked    map[string][]string   `json:"linked"`
}

// entry is a sandbox that may send queries.
type entry struct {
	Guest    netip.Addr          `json:"guest"`
	Member   types.NetworkMember `json:"member"`
	Internet bool                `json:"internet"`
	Aliased  bool                `json:"aliased,omitempty"`
	Rules    *types.EgressRules  `json:"rules,omitempty"`
}

// snapshotDNS returns the node's current DNS data. Here is empty if no local sandbox is in a network.
func (n *Node) snapshotDNS() dnsSnapshot {
	n.mu.RLock()
	defer n.mu.RUnlock()
	b := dnsSnapshot{Resolvers: n.cfg.Resolvers, Within: n.within, Linked: n.linked}
	for _, a := range n.links {
		if a.member.Address.IsValid() {
			b.Here = append(b.Here, entry{Guest: a.guest, Member: a.member, Internet: a.internet, Aliased: a.aliased, Rules: a.rules.Rules()})
		}
	}
	for _, all := range n.remote {
		b.Away = append(b.Away, all...)
	}
	for _, all := range n.named {
		b.Named = append(b.Named, all...)
	}
	return b
}

// node returns a Node that can only resolve names.
func (b *dnsSnapshot) node() *Node {
	n := &Node{
		cfg: Config{Resolvers: b.Resolvers}, within: b.Within, links: make(map[types.SandboxID]attached), byLinkAddr: make(map[netip.Addr]types.SandboxID),
		remote: byNetwork(b.Away), named: byNetwork(b.Named), linked: b.Linked,
	}
	for _, e := range b.Here {
		n.links[e.Member.ID] = attached{guest: e.Guest, member: e.Member, internet: e.Internet, aliased: e.Aliased, rules: policy.New(e.Rules)}
		n.byLinkAddr[e.Guest] = e.Member.ID
	}
	return n
}

func byNetwork(all []types.NetworkMember) map[string][]types.NetworkMember {
	out := make(map[string][]types.NetworkMember)
	for i := range all {
		out[all[i].NetworkKey()] = append(out[all[i].NetworkKey()], all[i])
	}
	return out
}

// startFallbackDNS starts the fallback server on the sockets. Queries that arrive in the meantime wait in the sockets' buffers.
func (n *Node) startFallbackDNS(packets, streams *os.File) error {
	b := n.snapshotDNS()
	if len(b.Here) == 0 {
		return nil
	}
	in, err := os.CreateTemp(n.cfg.Dir, "names-*")
	if err != nil {
		return fmt.Errorf("write the DNS snapshot: %w", err)
	}
	defer func() { _ = in.Close() }() // the process has its own copy
	err = errors.Join(os.Remove(in.Name()), json.NewEncoder(in).Encode(b))
	if _, sought := in.Seek(0, 0); err != nil || sought != nil {
		return fmt.Errorf("write the DNS snapshot: %w", errors.Join(err, sought))
	}
	cmd := exec.Command(n.cfg.Program, filepath.Join(n.cfg.Dir, fallbackFile)) //nolint:gosec,noctx // this binary, which must outlive the daemon
	cmd.Args[0], cmd.Stdin, cmd.ExtraFiles = fallbackName, in, []*os.File{packets, streams}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return err
	}
	go func() { _ = cmd.Wait() }() // it has no output
	if n.cfg.Confine == nil {
		return nil
	}
	return n.cfg.Confine(cmd.Process.Pid)
}

// stopFallbackDNS stops the fallback server.
func (n *Node) stopFallbackDNS() error {
	path := filepath.Join(n.cfg.Dir, fallbackFile)
	raw, err := os.ReadFile(path) //nolint:gosec // the node's own
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	var is struct {
		PID   int
		Start uint64
	}
	if err := errors.Join(err, json.Unmarshal(raw, &is)); err != nil {
		return errors.Join(fmt.Errorf("read the PID file of the fallback DNS server: %w", err), os.Remove(path))
	}
	p, err := pidfd.Open(is.PID, is.Start)
	if err == nil {
		defer p.Close()
		ctx, cancel := context.WithTimeout(context.Background(), endTimeout)
		defer cancel()
		err = errors.Join(p.Kill(), p.Wait(ctx))
	}
	if err = ignore(err, unix.ESRCH); err != nil {
		return fmt.Errorf("stop the fallback DNS server: %w", err)
	}
	return ignore(os.Remove(path), os.ErrNotExist)
}

// runFallbackDNS serves DNS until it is killed. Its argument is the path of its PID file. It gets the sockets as file descriptors 3 and 4, and the
// DNS data on standard input.
func runFallbackDNS(args []string) error {
	if len(args) != 1 {
		return fmt.Errorf("%s: expected FILE, got %q", fallbackName, args)
	}
	debug.SetMemoryLimit(fallbackMemory)
	var b dnsSnapshot
	if err := json.NewDecoder(os.Stdin).Decode(&b); err != nil {
		return fmt.Errorf("read the DNS snapshot: %w", err)
	}
	const first = 3 // after stdin, stdout and stderr
	packets, err := net.FilePacketConn(os.NewFile(first, "packets"))
	if err != nil {
		return err
	}
	streams, err := net.FileListener(os.NewFile(first+1, "streams"))
	if err != nil {
		return err
	}
	own, err := pidfd.Open(os.Getpid(), 0)
	if err != nil {
		return err
	}
	raw, err := json.Marshal(struct {
		PID   int
		Start uint64
	}{own.PID, own.Start})
	if err = errors.Join(err, os.WriteFile(args[0], raw, 0o600), dropPrivileges()); err != nil { //nolint:gosec // the daemon that starts it names the file
		return err
	}
	return serveNames(context.Background(), b.node(), packets, streams)
}

// serveNames serves DNS until ctx is done, a socket fails or the resolver's address changes. It closes the sockets.
func serveNames(ctx context.Context, n *Node, packets net.PacketConn, streams net.Listener) error {
	h := &resolver{node: n, inFlight: make(chan struct{}, maxUpstreamQueries), port: 53}
	servers := []*dns.Server{{PacketConn: packets, Handler: h}, {Listener: streams, Handler: h}}
	ended := make(chan error, len(servers))
	for _, s := range servers {
		go func() { ended <- s.ActivateAndServe() }()
	}
	left := len(servers)
	var err error
	select {
	case <-ctx.Done():
	case <-n.changed:
	case err = <-ended:
		left--
	}
	_, _ = packets.Close(), streams.Close()
	for range left {
		<-ended
	}
	return err
}

// handOver passes the sockets to the fallback server when the daemon exits.
func (n *Node) handOver(packets, streams *os.File) {
	if err := n.startFallbackDNS(packets, streams); err != nil {
		n.cfg.Log.Warn("sandboxes in networks cannot resolve names until the daemon restarts", slog.Any("err", err))
	}
}
