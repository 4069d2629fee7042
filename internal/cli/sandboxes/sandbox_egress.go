package sandboxes

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// egressFlags are the flags that set a sandbox's outbound rules and injected headers.
type egressFlags struct {
	command.EgressFlags
	headers []string
}

func (f *egressFlags) add(c *cobra.Command) {
	f.Add(c)
	c.Flags().StringArrayVar(&f.headers, "inject", nil, "set a header in HTTPS requests to a host, as `HOST=NAME:VALUE`; the value can contain ${e2b.secrets.NAME} (repeatable)")
}

// rules returns the rules that the flags describe.
func (f *egressFlags) rules() (client.EgressRules, error) {
	lists, err := f.Lists()
	if err != nil {
		return client.EgressRules{}, err
	}
	r := client.EgressRules{Allow: lists.Allow, Deny: lists.Deny, Headers: make(map[string]map[string]string)}
	seen := make(map[string]bool)
	for _, text := range f.headers {
		host, header, _ := strings.Cut(text, "=")
		name, value, ok := strings.Cut(header, ":")
		if !ok {
			return r, &command.UsageError{Err: errors.New("--inject: expected HOST=NAME:VALUE, such as 'api.example.org=Authorization: Bearer ${e2b.secrets.token}'")}
		}
		host = strings.ToLower(host)
		key := host + "=" + strings.ToLower(name)
		if seen[key] {
			return r, &command.UsageError{Err: fmt.Errorf("--inject: header %s for %s is given twice", name, host)}
		}
		if seen[key] = true; r.Headers[host] == nil {
			r.Headers[host] = make(map[string]string)
		}
		r.Headers[host][name] = strings.TrimSpace(value)
	}
	return r, nil
}

// apply adds the flags to a create request.
func (f *egressFlags) apply(req *client.CreateSandboxRequest) (err error) {
	if f.NoInternet {
		req.AllowInternet = new(bool)
	}
	if f.HasLists() || len(f.headers) > 0 {
		req.Egress, err = f.rules()
	}
	return err
}

func (sc sandboxCommands) sandboxSetEgress() *cobra.Command {
	var (
		flags egressFlags
		open  bool
	)
	c := &cobra.Command{
		Use:   "set-egress ID",
		Short: "Replace a running sandbox's outbound rules",
		Long:  "Replace a running sandbox's outbound rules, injected headers and egress proxy.\nConnections that the new rules deny are reset.",
		Example: "  cloister sandbox set-egress inx8o7vmx4f993ay4qv0 --no-internet --allow-out pypi.org,files.pythonhosted.org\n" +
			"  cloister sandbox set-egress inx8o7vmx4f993ay4qv0 --clear",
		Args:              command.Exactly(1, "one sandbox ID"),
		ValidArgsFunction: sc.Complete(1, runningOrPausedNames),
		RunE: func(c *cobra.Command, args []string) error {
			rules, err := flags.rules()
			if err != nil {
				return err
			}
			if open && len(rules.Deny) > 0 || !open && len(rules.Deny)+len(rules.Headers) == 0 {
				return &command.UsageError{Err: errors.New("specify either rules, with --no-internet, --deny-out or --inject, or --clear")}
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			if !open && len(rules.Deny) == 0 {
				if err := checkUnrestricted(c.Context(), cn, args[0]); err != nil {
					return err
				}
			}
			s, err := cn.API.SetSandboxEgress(c.Context(), args[0], rules)
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			sc.Notes(injectionWarnings(c.Context(), cn.API, &s, rules.Headers)...)
			return sc.Print(s, func(w io.Writer) { egressRows(w, &s) })
		},
	}
	flags.add(c)
	c.Flags().BoolVar(&open, "clear", false, "remove all rules, and allow internet access")
	return c
}

// checkUnrestricted keeps --inject alone from removing a sandbox's rules.
func checkUnrestricted(ctx context.Context, cn *clientconn.Conn, id string) error {
	s, err := cn.API.GetSandbox(ctx, id)
	if err != nil {
		return withProjectHint(ctx, cn, id, err)
	}
	if !s.AllowInternet || len(s.Egress.Deny) > 0 || s.Egress.Proxied {
		return &command.UsageError{Err: fmt.Errorf("--inject alone would remove the outbound rules of sandbox %s: repeat them, or add --clear", id)}
	}
	return nil
}

// egressRows prints a sandbox's outbound access.
func egressRows(w io.Writer, s *client.Sandbox) {
	command.Row(w, "internet", strconv.FormatBool(s.AllowInternet))
	command.EgressRows(w, &client.EgressLists{Allow: s.Egress.Allow, Deny: s.Egress.Deny})
	if len(s.Egress.InjectHosts) > 0 {
		command.Row(w, "inject into", strings.Join(s.Egress.InjectHosts, ", "))
	}
	if s.Egress.Proxied {
		command.Row(w, "egress proxy", "true")
	}
}

func (sc sandboxCommands) sandboxEgress() *cobra.Command {
	var follow bool
	c := &cobra.Command{
		Use:   "egress ID",
		Short: "Show the connections and DNS queries of a sandbox with outbound rules",
		Long: "Show the connections and DNS queries of a sandbox with outbound rules, and the rule that decided on each.\n\n" +
			"With -o json, each entry is one line of JSON.",
		Example: "  cloister sandbox egress inx8o7vmx4f993ay4qv0\n" +
			"  cloister sandbox egress inx8o7vmx4f993ay4qv0 --follow -o json",
		Args:              command.Exactly(1, "one sandbox ID"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE:              func(c *cobra.Command, args []string) error { return sc.printEgressLog(c.Context(), args[0], follow) },
	}
	c.Flags().BoolVarP(&follow, "follow", "f", false, "stream new entries")
	return c
}

// printEgressLog prints all pages of the log. With follow, it polls for new entries until ctx is canceled.
func (sc sandboxCommands) printEgressLog(ctx context.Context, id string, follow bool) error {
	const page, pause = 1000, 500 * time.Millisecond
	cn, err := sc.Target.Connect()
	if err != nil {
		return err
	}
	for after := (time.Time{}); ; {
		entries, err := cn.API.GetSandboxEgressLog(ctx, id, after, page)
		if follow && ctx.Err() != nil {
			return nil //nolint:nilerr // the user has ended the command
		}
		if err != nil {
			return withProjectHint(ctx, cn, id, err)
		}
		for i := range entries {
			if err := sc.printEgressEntry(&entries[i]); err != nil {
				return err
			}
			after = entries[i].Time
		}
		if len(entries) < page && (!follow || !retry.Wait(ctx, pause)) {
			return nil
		}
	}
}

func (sc sandboxCommands) printEgressEntry(e *client.EgressEntry) error {
	switch sc.Output {
	case command.FormatTable:
		_, err := fmt.Fprintln(sc.Out, egressLine(e))
		return err
	case command.FormatYAML:
		return sc.Encode([]*client.EgressEntry{e}) // the outputs together form one list
	default:
		return json.NewEncoder(sc.Out).Encode(e)
	}
}

// egressLine formats an entry. The columns have fixed widths, because entries are printed as they arrive.
func egressLine(e *client.EgressEntry) string {
	name := e.Name
	if quoted := strconv.QuoteToASCII(name); quoted != `"`+name+`"` || strings.Contains(name, " ") { // the sandbox chooses the name
		name = quoted
	}
	target, verdict := cmp.Or(name, e.Address, "-"), e.Verdict
	if e.Port != 0 {
		target = net.JoinHostPort(target, strconv.Itoa(e.Port))
	}
	var details []string
	if name != "" && e.Address != "" {
		details = append(details, "address "+e.Address)
	}
	if e.Closed {
		verdict, details = "closed", append(details, fmt.Sprintf("sent %s, received %s", command.Size(e.SentBytes), command.Size(e.ReceivedBytes)))
	} else if e.Rule != "" {
		details = append(details, "rule "+e.Rule)
	}
	if e.Reason != "" {
		details = append(details, e.Reason)
	}
	if e.Skipped > 0 {
		details = append(details, fmt.Sprintf("%d earlier entries were skipped", e.Skipped))
	}
	line := fmt.Sprintf("%s  %-7s  %-4s  %-32s  %s", e.Time.Local().Format("2006-01-02 15:04:05.000"), verdict, e.Protocol, target, strings.Join(details, ", "))
	return strings.TrimRight(line, " ")
}
