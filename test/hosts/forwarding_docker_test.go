package hosts_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// dockerStarts replaces the filter table with that of a Docker daemon that has enabled forwarding.
const dockerStarts = `-restore <<END
*filter
:FORWARD DROP
:DOCKER-USER -
-A FORWARD -j DOCKER-USER
-A FORWARD -i docker0 -j ACCEPT
-A DOCKER-USER -j RETURN
COMMIT
END`

func cliOn(t *testing.T, m *harness.Machine, args ...string) string {
	t.Helper()
	out, code := m.CLI(t.Context(), args...)
	if code != 0 {
		t.Fatalf("cloister %q: exit code %d: %s", args, code, out)
	}
	return strings.TrimSpace(out)
}

func TestSandboxesBesideDocker(t *testing.T) {
	for _, tool := range []string{"iptables-nft", "iptables-legacy"} {
		t.Run(tool, func(t *testing.T) {
			lab := harness.NewLab(t)
			m, web := lab.Machine("server"), lab.Machine("web")
			l := persist(t, func(ctx context.Context) (net.Listener, error) { return web.Listen(ctx, ":80") })
			defer func() { _ = l.Close() }()
			iptables := func(ctx context.Context, args string) string {
				out, code := m.Run(ctx, "sh", "-c", tool+args)
				if code != 0 {
					t.Fatalf("%s%s: exit code %d", tool, args, code)
				}
				return out
			}
			iptables(t.Context(), dockerStarts)
			original := iptables(t.Context(), " -S")
			check := func(when string, exempt, warned bool) {
				t.Helper()
				if rules := iptables(t.Context(), " -S"); !strings.HasSuffix(rules, "-j RETURN\n") || (rules != original) != exempt {
					t.Fatalf("%s: want an exemption: %t, got:\n%s", when, exempt, rules)
				}
				if out, _ := m.CLI(t.Context(), "doctor"); strings.Contains(out, "DOCKER-USER") != warned {
					t.Errorf("%s: want a warning: %t, got:\n%s", when, warned, out)
				}
			}
			m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t), "--network-deny", "192.168.0.0/16")
			check("after the start", true, false)
			if len(m.Ready.Problems) > 0 {
				t.Errorf("the start reported %+v", m.Ready.Problems)
			}
			connect := []string{"sandbox", "exec", cliOn(t, m, "sandbox", "create"), "exec 3<>/dev/tcp/" + web.Addr.String() + "/80"}
			cliOn(t, m, connect...)
			iptables(t.Context(), dockerStarts)
			cliOn(t, m, connect...) // retransmits until the rules are back

			m.Signal(syscall.SIGTERM)
			m.Again("--docker-forwarding=false", "--metrics-addr", "127.0.0.1:3009")
			check("with the setting off", false, true)
			if p := m.Ready.Problems; len(p) != 1 || !strings.Contains(p[0].Remedy, "DOCKER-USER") {
				t.Errorf("the start reported %+v, want Docker's policy", p)
			}
			harness.Eventually(t, func(ctx context.Context) error {
				out, _ := m.Run(ctx, "curl", "-s", "--noproxy", "*", "http://127.0.0.1:3009/metrics")
				if !strings.Contains(out, `cloister_node_host_problems{check="firewall"} 1`) {
					return errors.New("no metric counts the problem")
				}
				return nil
			})

			m.Signal(syscall.SIGTERM)
			m.Again("--docker-forwarding")
			m.Signal(syscall.SIGTERM)
			check("while the daemon is stopped", true, false)
			cliOn(t, m, "down", "--purge", "--force")
			check("after a purge", false, false)
		})
	}
}
