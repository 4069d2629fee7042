package guestnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/google/nftables"
)

// SyncDockerRules exempts the node's links from Docker's forward policy or, without allow, ends the exemption. The rules must be in Docker's
// table, because an accept verdict in ours does not override a drop there. They come last in FORWARD, so all explicit rules still apply.
// Calls must not be concurrent.
func (m *Manager) SyncDockerRules(ctx context.Context, allow bool) error {
	return inNamespace(m.host, func() (err error) {
		for _, tool := range iptablesTools() {
			err = errors.Join(err, m.syncForwardChain(ctx, tool, allow))
		}
		return err
	})
}

func (m *Manager) syncForwardChain(ctx context.Context, tool string, allow bool) error {
	listed, err := iptables(ctx, tool, "-S FORWARD")
	if err != nil {
		return err
	}
	has := func(text string) bool { return strings.Contains(listed, text) }
	allow = allow && !has(" -j ufw-") // then the policy is the operator's
	needed := allow && has("-P FORWARD DROP") && has(" -j DOCKER")
	for _, match := range []string{
		"-i " + m.plan.own() + "+",
		"-i " + m.plan.tunnel(),
		"-o " + m.plan.own() + "+ -m conntrack --ctstate RELATED,ESTABLISHED",
	} {
		change := "FORWARD " + match + " -j ACCEPT"
		switch exists := has("-A " + change); {
		case needed && !exists:
			change = "-A " + change
		case !allow && exists:
			change = "-D " + change
		default:
			continue
		}
		if _, err := iptables(ctx, tool, change); err != nil {
			return err
		}
		if allow {
			m.log.InfoContext(ctx, "exemption from Docker's forward policy added", slog.String("command", tool+" "+change))
		}
	}
	return nil
}

// iptablesTools returns a command for each backend that has a filter table. Running the other one would create its table.
func iptablesTools() (tools []string) {
	add := func(backend string) {
		for _, name := range []string{"iptables-" + backend, "iptables"} {
			if path, err := exec.LookPath(name); err == nil {
				tools = append(tools, path)
				return
			}
		}
	}
	if _, err := new(nftables.Conn).ListChain(&nftables.Table{Name: "filter", Family: nftables.TableFamilyIPv4}, "FORWARD"); err == nil {
		add("nft")
	}
	legacy, _ := os.ReadFile("/proc/thread-self/net/ip_tables_names") // missing without the module
	if slices.Contains(strings.Fields(string(legacy)), "filter") {
		add("legacy")
	}
	return tools
}

func iptables(ctx context.Context, tool, args string) (string, error) {
	out, err := exec.CommandContext(ctx, tool, strings.Fields("-w 5 "+args)...).CombinedOutput() //nolint:gosec // constants and the node's ID
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %.300s", tool, args, err, out)
	}
	return string(out), nil
}
