package sandboxes

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/mcpserver"
)

func (sc sandboxCommands) mcpCommand() *cobra.Command {
	var (
		cfg     mcpserver.Config
		res     resourceFlags
		egress  egressFlags
		timeout time.Duration
	)
	c := &cobra.Command{
		Use:   "mcp",
		Short: "Serve sandboxes to an AI agent over MCP",
		Long: "Serve the Model Context Protocol on standard input and output.\n\n" +
			"The agent can use only the sandboxes that it creates, and cannot change what the flags set. Its\n" +
			"sandboxes and snapshots are deleted when it disconnects.",
		Example: "  cloister mcp\n  cloister mcp --template base --max-sandboxes 1 --no-internet",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if timeout < time.Second || cfg.MaxSandboxes < 1 || cfg.MaxOutput < 1 {
				return &command.UsageError{Err: errors.New("--timeout must be at least 1s, and --max-sandboxes and --max-output at least 1")}
			}
			cfg.Version, cfg.Sandbox.TimeoutSeconds = sc.Version, int64(timeout/time.Second)
			if cfg.Sandbox.Resources, err = res.read(); err != nil {
				return err
			}
			if err := egress.apply(&cfg.Sandbox); err != nil {
				return err
			}
			sc.Target.PreferKey = true // the key in an agent's configuration must limit the agent
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			return mcpserver.Serve(c.Context(), cn, cfg, sc.In, sc.Out)
		},
	}
	c.Flags().StringVarP(&cfg.Sandbox.Template, "template", "t", "code-interpreter-v1", "`template` of the sandboxes")
	c.Flags().DurationVar(&timeout, "timeout", 30*time.Minute, "kill a sandbox that has been idle for this long")
	c.Flags().IntVar(&cfg.MaxSandboxes, "max-sandboxes", 4, "maximum `number` of sandboxes, including paused ones")
	c.Flags().IntVar(&cfg.MaxSnapshots, "max-snapshots", 4, "maximum `number` of snapshots")
	c.Flags().IntVar(&cfg.MaxOutput, "max-output", 32<<10, "maximum `bytes` of text in a tool's result")
	res.add(c, "from the template")
	egress.add(c)
	return c
}
