package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// statusViews are the flags of `cloister status` that select a view of the local host.
type statusViews struct{ targets, peers, connections, ipam, dns bool }

func (a *statusViews) flags(c *cobra.Command) {
	f := c.Flags()
	f.BoolVar(&a.targets, "targets", false, "show the configured discovery peers and whether they are reachable")
	f.BoolVar(&a.peers, "peers", false, "show the discovered peers")
	f.BoolVar(&a.connections, "connections", false, "show this node's network links to other nodes")
	f.BoolVar(&a.ipam, "ipam", false, "show the addresses that this node assigns in sandbox networks")
	f.BoolVar(&a.dns, "dns", false, "show the DNS names that this node serves in sandbox networks")
	c.PreRunE = func(*cobra.Command, []string) error {
		given := slices.DeleteFunc([]string{"targets", "peers", "connections", "ipam", "dns", "welcome"}, func(name string) bool { return !f.Changed(name) })
		if len(given) > 1 {
			return &command.UsageError{Err: fmt.Errorf("--%s cannot be combined; `cloister inspect` shows everything", strings.Join(given, ", --"))}
		}
		return nil
	}
}

func (a *statusViews) any() bool { return a.targets || a.peers || a.connections || a.ipam || a.dns }

// show prints the selected view.
func (a *statusViews) show(cc clusterCommands, m *client.LocalHost) error {
	switch {
	case (a.targets || a.peers) && m.Number == 0:
		return &command.StateError{Err: errors.New("this host was not launched, so it knows only its server: run `cloister node ls` there to list the hosts")}
	case a.targets:
		return cc.Print(m.Targets, func(w io.Writer) {
			command.Row(w, "HOST", "STATE")
			for _, t := range m.Targets {
				command.Row(w, t.Host, cmp.Or(t.Reason, t.State))
			}
		})
	case a.peers:
		return cc.Print(m.Peers, func(w io.Writer) {
			command.Row(w, "ID", "NAME", "ADDRESS", "MEMBER", "STATE")
			for _, p := range m.Peers {
				command.Row(w, strconv.FormatUint(uint64(p.Number), 10), p.Name, command.OrDash(p.Address), command.OrDash(p.Member), withReason(p.State, p.Reason))
			}
		})
	case a.connections:
		return cc.Print(m.Connections, func(w io.Writer) {
			command.Row(w, append([]string{"TO"}, command.ConnectionColumns()...)...)
			for _, c := range m.Connections {
				command.Row(w, append([]string{nodeName(m, c.To)}, command.ConnectionCells(&c)...)...)
			}
		})
	case a.ipam:
		return cc.Print(m.Addresses, func(w io.Writer) { addressRows(w, &m.Addresses) })
	}
	return cc.Print(m.Names, func(w io.Writer) {
		command.Row(w, "HOST", "ADDRESS", "NETWORK", "SANDBOX", "NODE")
		for _, n := range m.Names {
			command.Row(w, n.Host, n.Address, n.Network, n.SandboxID, nodeName(m, n.NodeID))
		}
	})
}

// nodeName returns a node's name, or its ID if this host does not know the name, as on a host that was not launched.
func nodeName(m *client.LocalHost, id string) string {
	if id != "" && id == m.NodeID {
		return m.Name
	}
	for _, p := range m.Peers {
		if _, of, _ := strings.Cut(p.Member, "/"); of == id && of != "" {
			return p.Name
		}
		at := func(c client.Tunnel) bool {
			return c.To == id && socket.Hostname(c.Endpoint) == socket.Hostname(p.Address)
		}
		if strings.HasPrefix(p.Member, "server/") && p.Address != "" && slices.ContainsFunc(m.Connections, at) { // the server's node has a different ID
			return p.Name
		}
	}
	return id
}

func addressRows(w io.Writer, a *client.AddressPool) {
	state := "ready"
	if !a.Ready {
		state = a.Reason
	}
	command.Row(w, "state", state)
	command.Row(w, "range", command.OrDash(a.Range))
	for _, p := range a.Prefixes {
		command.Row(w, "node prefix", p)
	}
	command.Row(w, "running", fmt.Sprintf("%d of %d", a.Running, a.Size))
	if a.Filling != "" {
		command.Row(w, "warning", a.Filling)
	}
}

func withReason(state, reason string) string {
	if reason == "" {
		return state
	}
	return state + ": " + reason
}

// inspection is the output of `cloister inspect`.
type inspection struct {
	// Status is nil while the host waits for a cluster.
	Status  *client.Status   `json:"status,omitempty"`
	Machine client.LocalHost `json:"machine"`
}

func (cc clusterCommands) inspectCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "inspect",
		Short:   "Print this host's status, peers and network state as JSON",
		Example: "  sudo cloister inspect",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			m, err := cc.localState(c.Context())
			if err != nil {
				return err
			}
			out := inspection{Machine: m}
			if m.Waits == "" {
				local := clientconn.NewLocal(cc.Target.Socket(), "cloister resume")
				defer local.Close()
				st, err := local.API.GetStatus(c.Context())
				if err != nil {
					return local.Check(err)
				}
				out.Status = &st
			}
			if cc.Output == command.FormatTable {
				cc.Output = command.FormatJSON
			}
			return cc.Encode(out)
		},
	}
}
