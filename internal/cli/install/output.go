package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// planRows prints the planned steps and the warnings for each host.
func planRows(w io.Writer, p *installer.Plan) {
	for _, note := range p.Notes {
		_, _ = fmt.Fprintln(w, note)
	}
	for _, c := range p.Storage {
		standard := ""
		if c.Default {
			standard = ", the default"
		}
		_, _ = fmt.Fprintf(w, "%-20s storage class, driver %s%s\n", c.Name, c.Driver, standard)
	}
	for _, m := range p.Gone {
		_, _ = fmt.Fprintf(w, "%-20s %-7s drain and remove from the cluster: no longer in the inventory\n", m.Name, m.Role)
	}
	for _, m := range p.Hosts {
		what := strings.Join(m.Steps, ", ")
		if len(m.Settings) > 0 {
			what = strings.Replace(what, installer.StepSettings, fmt.Sprintf("%s (%s)", installer.StepSettings, strings.Join(m.Settings, ", ")), 1)
		}
		if len(m.Packages) > 0 {
			what = strings.Replace(what, installer.StepPackages, fmt.Sprintf("%s (%s)", installer.StepPackages, strings.Join(m.Packages, ", ")), 1)
		}
		switch {
		case m.Refused != "":
			what = "nothing: " + m.Refused
		case what == "":
			what = "nothing is missing"
		}
		_, _ = fmt.Fprintf(w, "%-20s %-7s %s\n", m.Host, m.Role, what)
		for _, f := range m.Findings {
			if f.Level == preflight.LevelWarn {
				_, _ = fmt.Fprintf(w, "%-20s %-7s warning: %s: %s -> %s\n", "", "", f.Check, f.Detail, f.Remedy)
			}
		}
	}
	if len(p.Upgrades) > 0 {
		_, _ = fmt.Fprintln(w, "\nUpgrade order, one host at a time:")
	}
	for _, u := range p.Upgrades {
		_, _ = fmt.Fprintf(w, "%-20s %-7s %s -> %s\n", u.Host, u.Role, u.From, u.To)
	}
}

// outcome prints the final report. The usage instructions follow only if the cluster works.
func (ic commands) outcome(w io.Writer, o *installer.Outcome) {
	for _, m := range o.Hosts {
		switch {
		case m.Error != "":
			first, more, _ := strings.Cut(m.Error, "\n")
			command.Row(w, m.Host, m.Role, "failed", first)
			for line := range strings.Lines(more) { // lines from the daemon's log
				command.Row(w, "", "", "", line)
			}
		case len(m.Done) == 0:
			command.Row(w, m.Host, m.Role, "unchanged")
		default:
			command.Row(w, m.Host, m.Role, "done", strings.Join(m.Done, ", "))
		}
	}
	for _, m := range o.Removed {
		command.Row(w, m.Name, m.Role, "removed", "removed from the cluster; Cloister is still installed")
		command.Row(w, "", "", "", "-> to uninstall it, run sudo cloister reset on "+m.Name)
	}
	command.FindingRows(w, o.SmokeTest)
	if o.Failed() {
		return
	}
	if o.APIURL == "" {
		_, _ = fmt.Fprintln(w, "\nThe server is not running, so no sandbox was tested. To start it, run the command without --limit.")
		return
	}
	welcome(w, o)
}

// welcome prints the usage instructions for a cluster that is ready.
func welcome(w io.Writer, o *installer.Outcome) {
	server := cmp.Or(o.Server, "the server")
	_, _ = fmt.Fprintf(w, "\nThe cluster is ready. Its API is %s. To point the E2B SDKs at it, run this on %s:\n\n  eval \"$(sudo %s env)\"\n\n", o.APIURL, server, o.Command)
	_, _ = fmt.Fprintf(w, "In a browser: %s. For a link to choose the first password, run `%s user invite admin` on %s.\n", command.ConsoleURL(cmp.Or(o.BrowserURL, o.APIURL)), o.Command, server)
	if u, err := url.Parse(cmp.Or(o.BrowserURL, o.APIURL)); err == nil && (socket.IsLoopback(u.Hostname()) || u.Hostname() == "localhost") {
		_, _ = fmt.Fprintf(w, "The console listens only on the server. To open these links on another computer, run this there:\n\n  ssh -N -L %s:%s %s\n\n", u.Port(), u.Host, o.SSH)
	}
	key := fmt.Sprintf("The admin key is in %s on %s.", o.KeyFile, server)
	if o.NoKeyFile {
		key = fmt.Sprintf("For an admin key, run `sudo %s key create NAME --role admin` on %s.", o.Command, server)
	}
	_, _ = fmt.Fprintln(w, key, "`cloister status --welcome` shows this again.")
	if o.Domain != "" {
		_, _ = fmt.Fprintf(w, "\nFrom other hosts the API is https://api.%s. Use a key from `cloister key create` and, unless you supplied your own certificate, a copy of %s from the server:\n\n"+
			"  export E2B_DOMAIN=%[1]s E2B_API_KEY=KEY NODE_EXTRA_CA_CERTS=$PWD/bundle.pem SSL_CERT_FILE=$PWD/bundle.pem\n", o.Domain, filepath.Join(filepath.Dir(o.KeyFile), "tls", auth.BundleFile))
	}
	if strings.Contains(o.Domain, ":") {
		_, _ = fmt.Fprintln(w, "\nSome agent frameworks build wrong sandbox URLs from a domain with a port. For them, move proxy-addr to port 443, and remove the port from domain.")
	}
	if len(o.Ports) > 0 {
		_, _ = fmt.Fprintf(w, "\nFirewalls must allow:\n  %s\n", strings.Join(o.Ports, "\n  "))
	}
}

// Welcome prints the usage instructions for a running server.
func Welcome(ctx context.Context, a *command.App, cn *clientconn.Conn, st client.Status) error {
	if st.Member != nil || !cn.Local {
		return &command.StateError{Err: errors.New("--welcome needs root on the server: run `sudo cloister status --welcome` there")}
	}
	all, err := cn.API.ListTemplates(ctx)
	if err != nil {
		return cn.Check(err)
	}
	if err := checkReady(&st, all); err != nil {
		return &command.StateError{Err: err}
	}
	nodes, err := cn.API.ListNodes(ctx)
	if err != nil {
		return cn.Check(err)
	}
	ports, overlay, domain := commands{a}.clusterPort()
	own := len(ports)
	cfg := daemoncmd.TargetSettings(a)
	if list, _ := cn.API.ListServers(ctx); len(list.Servers) > 1 { // the row is optional
		ports = append(serverPorts(list.Servers, cfg.StoreAddr), ports[1:]...)
	}
	for _, n := range nodes {
		if n.Address != "" {
			ports = append(ports, installer.OpenPort(n.Name, n.Address, preflight.System{}))
		}
	}
	if len(ports) == own { // a single host needs no open ports
		ports = nil
	} else if overlay != "" {
		ports = append(ports, overlayPorts(nodes, overlay)...)
	}
	o := &installer.Outcome{Command: installer.CommandOf(preflight.ReadSystem()), Ports: ports, Domain: domain}
	o.APIURL, o.KeyFile = st.APIURL, filepath.Join(a.Target.DataDir, "admin.key")
	_, err = os.Stat(o.KeyFile)
	o.NoKeyFile = err != nil
	if cfg.BrowserURL() != cfg.PublicAPIURL {
		o.BrowserURL = cfg.BrowserURL()
	}
	o.SSH = cmp.Or(a.Getenv("SUDO_USER"), "root") + "@" + cmp.Or(socket.Hostname(cfg.ClusterAdvertise), socket.OwnAddress(socket.DefaultRouteProbe))
	welcome(a.Out, o)
	return nil
}

// serverPorts returns the ports that each of several servers must open, if all have this host's store-addr.
func serverPorts(servers []client.Server, storeAddr string) (ports []string) {
	_, port, _ := net.SplitHostPort(storeAddr) // validated when the settings were loaded
	for _, s := range servers {
		ports = append(ports, installer.OpenPort(s.Name, s.Address, preflight.System{}),
			installer.OpenStore(s.Name, net.JoinHostPort(socket.Hostname(s.Address), port), preflight.System{}))
	}
	return ports
}

// overlayPorts returns the ports that each node must open for sandbox networks.
func overlayPorts(nodes []client.Node, port string) (ports []string) {
	for _, n := range nodes {
		where := n.Name
		if host, _, err := net.SplitHostPort(n.Address); err == nil {
			where += " (" + host + ")"
		}
		ports = append(ports, installer.OpenOverlay(where, port, preflight.System{}))
	}
	return append(ports, installer.OpenNames)
}

// checkReady returns an error if the cluster cannot create sandboxes yet.
func checkReady(st *client.Status, all []client.Template) error {
	if !st.Ready {
		return errors.New("the cluster is not ready yet: see `cloister status`")
	}
	if !slices.ContainsFunc(all, func(t client.Template) bool {
		return slices.ContainsFunc(t.Builds, func(b client.TemplateBuild) bool { return b.State == client.BuildReady })
	}) {
		return errors.New("the cluster is not ready yet: its first template is still being built; see `cloister template ls`")
	}
	return nil
}

// clusterPort returns the server's ports for other hosts, the port for sandbox networks, and the domain, from its settings.
func (ic commands) clusterPort() (ports []string, overlay, domain string) {
	cfg := daemoncmd.TargetSettings(ic.App)
	_, overlay, _ = net.SplitHostPort(cfg.OverlayAddr) // validated when the settings were loaded
	ports = []string{installer.OpenPort(cmp.Or(cfg.NodeName, "server"), cmp.Or(cfg.ClusterAdvertise, cfg.ClusterAddr), preflight.ReadSystem())}
	if _, port, err := net.SplitHostPort(cfg.MemberAddr); err == nil && discovery.WasLaunched(ic.Target.DataDir) {
		ports = append(ports, "each host: TCP and UDP "+port+" from the other hosts")
	}
	return ports, overlay, cfg.Domain
}
