// Package daemon assembles the roles of a Cloister process, starts them, and stops them in order.
//
// It locks the data directory, and owns the listeners and the adapters between packages that do not import each other. It makes no
// decisions about sandboxes. Run owns every goroutine: if one component exits, the whole daemon stops.
//
// Three types have different lifetimes. A process (process.go) owns the lock and the succession, and builds one roles (roles.go) for each
// run. The listeners (listen.go) of a run outlive its roles after a reload, until their connections have ended.
//
// A run has one or more roles: serverRole (server.go), nodeRole (node.go) and proxyRole (proxy.go). A single server calls its own node
// and proxy directly. Its clusterRole (cluster.go) owns the port that members connect to. A process without a server has a memberRole
// (member.go), which owns the link to the server and the member certificate. A joined node serves its local socket without the server
// (package standalone).
//
// One of several servers has a groupRole (group.go) instead, which builds a serverRole for each term in which it leads. Its own node and
// proxy each have a memberRole, and link to the leader like any other member.
//
// Start order: lock, storage, store, server, link, node, proxy, listeners; then their loops in the same order. With a server and a node,
// the daemon then builds the default template and tests a sandbox before it reports ready.
//
// Stop order: listeners and the node's RPCs (in-flight requests finish), loops, proxy, node, link, server, store, lock. Sandboxes continue to
// run, and their storage stays mounted. If the whole host is shutting down, the node first saves its sandboxes (host_shutdown.go).
//
// A reload (succession.go) stops the same parts, except for the client connections, and leaves the lock and the listeners to a new process.
package daemon

import (
	"io"
	"os/exec"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/handover"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

// Options are the arguments of Run other than the settings.
type Options struct {
	Version string
	// Roles selects the roles to run.
	Roles Roles
	// InPod means that the Helm chart runs this process.
	InPod bool
	// LogTo receives the log.
	LogTo io.Writer
	// Notify receives startup progress, from one goroutine at a time. It may be nil.
	Notify func(Event)
	// Reload reloads the settings on SIGHUP. If it is nil, the signal is ignored.
	Reload func() (*config.Config, error)
	// Successor returns the command that replaces this process in a reload. It may be nil.
	Successor func() (*exec.Cmd, error)
	// Predecessor is set if this process is such a command.
	Predecessor *handover.Predecessor
}

// Roles selects the roles of a process. Without Server, the process is a node or a proxy that has joined a cluster.
type Roles struct{ Server, Node, Proxy bool }

// joined returns the member role of a process without a server.
func (r Roles) joined() (role types.Role, ok bool) {
	switch {
	case r.Server:
		return "", false
	case r.Node:
		return types.RoleNode, true
	}
	return types.RoleProxy, true
}

// Check rejects settings that would silently have no effect with these roles. It returns ErrInvalid, which names the setting.
func (r Roles) Check(cfg *config.Config) error {
	role, joined := r.joined()
	switch {
	case joined && len(cfg.Proxies) > 0:
		return errdefs.Invalidf("proxies %q: this setting applies only to a server, and this host is a %s; move it to the server", cfg.Proxies, role)
	case joined && cfg.NeedsOwnCertificate() && !cfg.ACME && role == types.RoleProxy:
		return errdefs.Invalidf("proxy-addr %q is reachable from other hosts without TLS: set tls-cert and tls-key (run `cloister cert --domain %s` "+
			"on the server to create them), or set insecure-listen if a reverse proxy terminates TLS", cfg.ProxyAddr, socket.Hostname(cfg.Domain))
	case cfg.ServerOnly && (joined || r.Node):
		return errdefs.Invalidf("server-only is set, but this command does not run just a server: remove the setting, or run `cloister server`")
	case cfg.LinkAddr != "" && role != types.RoleProxy:
		return errdefs.Invalidf("link-addr %q: this setting applies only to `cloister proxy`; remove it here, and list the proxy URLs in the server's proxies setting", cfg.LinkAddr)
	}
	return nil
}
