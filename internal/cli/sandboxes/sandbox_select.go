package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// filterFlags are the filters of `sandbox ls`.
type filterFlags struct {
	options  client.ListSandboxesOptions
	metadata []string
}

func (f *filterFlags) add(c *cobra.Command) {
	c.Flags().StringVar(&f.options.Search, "search", "", "filter by `WORDS` in the ID, template name or metadata")
	c.Flags().StringVar(&f.options.Node, "node", "", "filter by `NODE`")
	c.Flags().StringVarP(&f.options.Template, "template", "t", "", "filter by template `name` or ID")
	config.ListVar(c.Flags(), &f.options.States, "state", "", "filter by `states` (running, paused, failed, lost, ...)")
	c.Flags().StringArrayVarP(&f.metadata, "metadata", "m", nil, "filter by metadata, as `KEY=VALUE` (repeatable)")
}

// list returns the matching sandboxes. state applies without --state, and may be empty.
func (f *filterFlags) list(ctx context.Context, cn *clientconn.Conn, state string) ([]client.Sandbox, error) {
	options, err := f.parse()
	if err != nil {
		return nil, err
	}
	if len(options.States) == 0 && state != "" {
		options.States = []string{state}
	}
	return listSandboxes(ctx, cn, options)
}

func (f *filterFlags) parse() (options client.ListSandboxesOptions, err error) {
	options = f.options
	options.Metadata, err = command.ParsePairs("metadata filter", f.metadata)
	return options, err
}

// selection has the flags of a command that takes sandbox IDs, filters or --all.
type selection struct {
	filter      filterFlags
	all, dryRun bool
	// state is the one that --all selects. Filters select it too, unless anyState is set.
	state    string
	anyState bool
}

func (s *selection) add(c *cobra.Command) {
	s.filter.add(c)
	c.Flags().BoolVar(&s.all, "all", false, fmt.Sprintf("%s all %s sandboxes", c.Name(), s.state))
	c.Flags().BoolVar(&s.dryRun, "dry-run", false, "list the selected sandboxes, and change nothing")
	c.Args = s.checkArgs
}

// checkArgs rejects an empty filter, such as an unset shell variable, because it would select every sandbox.
func (s *selection) checkArgs(c *cobra.Command, ids []string) error {
	o, selects := &s.filter.options, s.all || len(s.filter.metadata) > 0
	for name, value := range map[string]string{"search": o.Search, "node": o.Node, "template": o.Template, "state": strings.Join(o.States, "")} {
		if strings.TrimSpace(value) != "" {
			selects = true
		} else if c.Flags().Changed(name) {
			return &command.UsageError{Err: fmt.Errorf("sandbox %s: --%s is empty", c.Name(), name)}
		}
	}
	pairs, err := command.ParsePairs("metadata filter", s.filter.metadata)
	switch {
	case err != nil:
		return err
	case len(pairs) < len(s.filter.metadata):
		return &command.UsageError{Err: fmt.Errorf("sandbox %s: --metadata repeats a key; run the command once for each value", c.Name())}
	case selects && len(ids) > 0:
		return &command.UsageError{Err: fmt.Errorf("sandbox %s: expected one or more sandbox IDs, or --all or filters, but not both", c.Name())}
	case !selects && len(ids) == 0, slices.Contains(ids, ""):
		return &command.UsageError{Err: fmt.Errorf("sandbox %s: expected one or more sandbox IDs, or --all or filters", c.Name())}
	}
	return nil
}

// find returns the sandboxes with the IDs or, without any, those that the flags select.
func (s *selection) find(ctx context.Context, cn *clientconn.Conn, ids []string) (found []client.Sandbox, failed error) {
	switch {
	case len(ids) > 0:
	case s.anyState && !s.all:
		return s.filter.list(ctx, cn, "")
	default:
		return s.filter.list(ctx, cn, s.state)
	}
	for _, id := range ids {
		box, err := cn.API.GetSandbox(ctx, id)
		if err != nil {
			failed = errors.Join(failed, withProjectHint(ctx, cn, id, err))
		}
		found = append(found, box)
	}
	return found, failed
}
