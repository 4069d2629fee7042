package machines

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/config"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/enroll"
	"github.com/cloister-dev/cloister/internal/inventory"
)

func envFileFlag(c *cobra.Command, at *string) {
	c.Flags().StringVar(at, "env-file", "", "take address, range and server from the env `file` of this machine, and start the daemon anew if it runs")
}

// useEnvFile takes what an env file says into the environment, where what is set already holds. compute says what the command is for.
func (mc machineCommands) useEnvFile(c *cobra.Command, name string, compute bool) (*inventory.Environment, error) {
	own, err := ownAddresses()
	if err != nil {
		return nil, err
	}
	env, err := inventory.ReadEnvironment(name, own)
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	for _, warning := range env.Warnings {
		_, _ = fmt.Fprintln(mc.Err, warning)
	}
	switch {
	case env.Compute && !compute:
		return nil, &command.UsageError{Err: fmt.Errorf("%s is of a machine that joins a cluster (ONE_CLICK_DEPLOY_ROLE=compute): `cloister join --env-file %[1]s`", name)}
	case compute && !env.Compute:
		return nil, &command.UsageError{Err: fmt.Errorf("%s is of a machine that is a cluster (ONE_CLICK_DEPLOY_ROLE=control): `cloister up --env-file %[1]s`", name)}
	}
	mc.Environ = append(env.Settings, mc.Environ...) // the last one of a name holds
	cfg, err := config.Load(c.Flags(), mc.Environ)
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	if env.AnyRange {
		return env, nil
	}
	if err := daemon.CheckRange(c.Context(), cfg); err != nil {
		return nil, fmt.Errorf("%w; CUBE_SANDBOX_NETWORK_CIDR in %s sets the range, and CUBE_SANDBOX_NETWORK_CIDR_SKIP_CONFLICT_CHECK=1 takes it all the same", err, name)
	}
	return env, nil
}

// joinByEnvFile takes from an env file where to join and by which token; what the command says itself holds.
func (mc machineCommands) joinByEnvFile(c *cobra.Command, name string, o *enroll.JoinOptions) error {
	env, err := mc.useEnvFile(c, name, true)
	if err != nil {
		return err
	}
	o.Server = env.Server
	if o.Token = cmp.Or(o.Token, config.JoinToken(mc.Environ), string(env.Token)); o.Token == "" {
		return &command.UsageError{Err: fmt.Errorf("%s has no CLOISTER_JOIN_TOKEN: `cloister token create` on the server makes one", name)}
	}
	return nil
}

// ownAddresses returns the addresses of this machine.
func ownAddresses() ([]netip.Addr, error) {
	all, err := net.InterfaceAddrs()
	if err != nil {
		return nil, fmt.Errorf("list this machine's addresses: %w", err)
	}
	out := make([]netip.Addr, 0, len(all))
	for _, a := range all {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			out = append(out, p.Addr())
		}
	}
	return out, nil
}
