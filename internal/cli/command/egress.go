package command

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// EgressFlags are the flags that set outbound rules.
type EgressFlags struct {
	allow, deny []string
	NoInternet  bool
}

// Add adds the flags to a command.
func (f *EgressFlags) Add(c *cobra.Command) {
	c.Flags().BoolVar(&f.NoInternet, "no-internet", false, "block outbound connections, except to --allow-out")
	config.RestrictionVar(c.Flags(), &f.allow, "allow-out", "allow these `DESTINATIONS`, despite --no-internet and --deny-out: addresses, ranges, or names such as *.example.org; @FILE reads a list")
	config.RestrictionVar(c.Flags(), &f.deny, "deny-out", "deny these `DESTINATIONS`: addresses or ranges; @FILE reads a list")
	for _, name := range []string{"allow-out", "deny-out"} {
		flag := c.Flags().Lookup(name)
		flag.Value = destinations{flag.Value}
	}
}

// destinations is a list that can have comments, and can come from a file. Linux limits an argument to 128 KiB, which long lists exceed.
type destinations struct{ pflag.Value }

// Set is part of pflag.Value.
func (d destinations) Set(text string) (err error) {
	content := []byte(text)
	if path, ok := strings.CutPrefix(text, "@"); ok {
		if content, err = os.ReadFile(path); err != nil { //nolint:gosec // the user's own
			return err
		}
	}
	if content, err = textfile.Decode(content); err != nil {
		return err
	}
	lines := strings.Split(string(content), "\n")
	for i := range lines {
		lines[i], _, _ = strings.Cut(lines[i], "#")
	}
	return d.Value.Set(strings.Join(lines, "\n"))
}

// HasLists reports whether a destination was listed.
func (f *EgressFlags) HasLists() bool { return len(f.allow)+len(f.deny) > 0 }

// Lists returns the rules that the flags describe, which may be empty.
func (f *EgressFlags) Lists() (*client.EgressLists, error) {
	r := &client.EgressLists{Allow: f.allow, Deny: f.deny}
	if f.NoInternet && !slices.Contains(r.Deny, client.AllTraffic) {
		r.Deny = append(r.Deny, client.AllTraffic)
	}
	if len(r.Allow) > 0 && len(r.Deny) == 0 {
		return nil, &UsageError{Err: errors.New("--allow-out alone restricts nothing: add --no-internet to block all other destinations")}
	}
	return r, nil
}

// SetEgress completes a command that replaces the rules of the object that its argument names. set gets empty lists for --clear, and
// returns the object and its resulting rules.
func (a *App) SetEgress(c *cobra.Command, set func(context.Context, *client.Client, string, *client.EgressLists) (any, *client.EgressLists, error)) *cobra.Command {
	var flags EgressFlags
	flags.Add(c)
	open := c.Flags().Bool("clear", false, "remove all rules")
	c.RunE = func(c *cobra.Command, args []string) error {
		rules, err := flags.Lists()
		if err != nil {
			return err
		}
		if *open == (len(rules.Deny) > 0) {
			return &UsageError{Err: errors.New("specify either rules, such as --no-internet, or --clear")}
		}
		cn, err := a.Target.Connect()
		if err != nil {
			return err
		}
		object, rules, err := set(c.Context(), cn.API, args[0], rules)
		if err != nil {
			return cn.Check(err)
		}
		return a.Print(object, func(w io.Writer) { EgressRows(w, rules) })
	}
	return c
}

// EgressRows prints outbound rules, which may be nil.
func EgressRows(w io.Writer, r *client.EgressLists) {
	if r != nil && len(r.Allow) > 0 {
		Row(w, "allow out", strings.Join(r.Allow, ", "))
	}
	if r != nil && len(r.Deny) > 0 {
		Row(w, "deny out", strings.Join(r.Deny, ", "))
	}
}

// WithEgress adds the flags to a command that creates an object, and stores their rules in to before the command runs.
func WithEgress(c *cobra.Command, to **client.EgressLists) *cobra.Command {
	var flags EgressFlags
	flags.Add(c)
	c.PreRunE = func(*cobra.Command, []string) (err error) {
		if flags.NoInternet || flags.HasLists() {
			*to, err = flags.Lists()
		}
		return err
	}
	return c
}
