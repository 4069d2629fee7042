package daemoncmd

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon"
)

// banner prints the result of a start, and the commands to run next.
func (dc commands) banner(r *daemon.Ready) {
	first := dc.firstUser(r)
	switch dc.Output {
	case command.FormatYAML:
		_ = dc.Encode(r) // a closed standard output must not stop the daemon
		return
	case command.FormatJSON:
		_ = json.NewEncoder(dc.Out).Encode(r) // a closed standard output must not stop the daemon
		return
	}
	var b strings.Builder
	if r.Member != nil {
		memberBanner(&b, r)
		_, _ = io.WriteString(dc.Out, b.String())
		return
	}
	b.WriteString(startText(r) + problemsText(r))
	fmt.Fprintf(&b, "Point the E2B SDK or CLI at it:\n\n  eval \"$(%s)\"\n\n", dc.sudoCommandLine("env", filepath.Dir(r.KeyFile)))
	fmt.Fprintf(&b, "In a browser: %s\n\n", command.ConsoleURL(cmp.Or(r.BrowserURL, r.APIURL)))
	b.WriteString(first)
	dir := filepath.Dir(r.KeyFile)
	fmt.Fprintf(&b, "On this host, as root: %s; %s; %s\n", commandLine("status", dir), commandLine("sandbox create", dir), commandLine("sandbox shell ID", dir))
	if r.AddingToolsTo != "" {
		fmt.Fprintf(&b, "\nThe template %s is still getting Node.js and its compilers. Sandboxes that start before then have only Python.\n"+
			"`%s` lists that build.\n", r.AddingToolsTo, dc.sudoCommandLine("template show "+r.AddingToolsTo, dir))
	}
	_, _ = io.WriteString(dc.Out, b.String())
}

// problemsText lists the host's problems with their remedies.
func problemsText(r *daemon.Ready) string {
	var b strings.Builder
	for _, p := range r.Problems {
		fmt.Fprintf(&b, "Problem: %s\nRemedy:  %s\n\n", command.OneLine(p.Detail), command.OneLine(p.Remedy))
	}
	if r.RebootWarning != "" {
		fmt.Fprintf(&b, "Warning: %s.\n\n", r.RebootWarning)
	}
	return b.String()
}

// startText describes the result of a server's start.
func startText(r *daemon.Ready) string {
	took := r.Took.Round(time.Millisecond)
	switch {
	case r.NoLeader:
		return fmt.Sprintf("\nCloister is running (%s) as one of %d servers, but they have no leader yet: start the others. `cloister server ls` lists them.\n\n", took, r.Servers)
	case len(r.Problems) > 0 && r.NoTemplate+r.TrialFailed+r.NoRoom == "":
		return fmt.Sprintf("\nCloister is running (%s), but this host needs attention.\n\n", took)
	case r.Servers > 0:
		return fmt.Sprintf("\nCloister is ready (%s) as one of %d servers. `cloister server ls` lists them.\n\n", took, r.Servers)
	case r.NoTemplate != "":
		return fmt.Sprintf("\nCloister is running (%s), but its default template is missing, so it cannot create sandboxes yet: %s.\n\n"+
			"It keeps retrying; `cloister wait --for schedulable` returns once the template exists. On an offline host, import templates with\n"+
			"`cloister bundle import FILE`, or set base-sources to local files.\n\n", took, command.OneLine(r.NoTemplate))
	case r.TrialFailed != "":
		return fmt.Sprintf("\nCloister is running (%s) for the hosts that joined it, but a test sandbox on this host failed: %s.\n\n", took, r.TrialFailed)
	case r.Untried:
		return fmt.Sprintf("\nCloister is ready (%s); no test sandbox was started.\n\n", took)
	case r.NoRoom != "":
		return fmt.Sprintf("\nCloister is running (%s), but has no capacity for another sandbox: %s.\n\n", took, r.NoRoom)
	case r.Sandbox == "":
		return fmt.Sprintf("\nCloister's server is ready (%s). Sandboxes run on the nodes that join it:\n\n  cloister token create\n\n", took)
	}
	return fmt.Sprintf("\nCloister is ready (%s): sandbox %s ran `%s` and printed %q.\n\n", took, r.Sandbox, r.Command, r.Output)
}

// memberBanner describes a joined host's role, and the commands to run next.
func memberBanner(b *strings.Builder, r *daemon.Ready) {
	m, state := r.Member, "ready"
	if len(r.Problems) > 0 {
		state = "running"
	}
	fmt.Fprintf(b, "\n%s is %s (%s): %s %s of cluster %s.\n", m.Name, state, r.Took.Round(time.Millisecond), m.Role, m.ID, command.ShortID(m.ClusterID))
	switch {
	case m.Refused != "":
		fmt.Fprintf(b, "But %s.\n", m.Refused)
	case !m.Connected:
		fmt.Fprintf(b, "No server is reachable yet (%s); this host keeps retrying, and works standalone until then.\n", strings.Join(m.Servers, ", "))
	}
	b.WriteString("\n" + problemsText(r))
	if m.Role == "proxy" {
		fmt.Fprintf(b, "Sandbox traffic: export E2B_SANDBOX_URL=%s\nOn this host: cloister status\n", r.ProxyURL)
		return
	}
	b.WriteString("On the server: cloister node ls; cloister sandbox create\nOn this host, as root: cloister status; cloister sandbox ls\n")
}
