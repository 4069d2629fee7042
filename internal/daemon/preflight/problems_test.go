package preflight

import (
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
)

// TestNamespaceLimit runs again without a PATH and in a user namespace, whose limits are its own.
func TestNamespaceLimit(t *testing.T) {
	needRoot(t)
	const child = "in-user-namespace"
	if os.Args[0] != child {
		ids := []syscall.SysProcIDMap{{Size: 1 << 16}}
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestNamespaceLimit$")
		cmd.Args[0], cmd.Env = child, []string{}
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		return
	}
	var watch KernelWatch
	for _, limit := range []string{"100", "0", "0", "100"} {
		if err := os.WriteFile("/proc/sys/user/max_user_namespaces", []byte(limit), 0); err != nil {
			t.Fatal(err)
		}
		got := watch.Problems(t.Context())
		if (len(got) > 0) != (limit == "0") || len(got) > 0 && !strings.Contains(got[0].Remedy, "user.max_user_namespaces=") {
			t.Errorf("with a limit of %s: %+v", limit, got)
		}
	}
}

func TestOutboundProblems(t *testing.T) {
	const replies = "-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT\n"
	for name, tc := range map[string]struct {
		rules string
		want  int
	}{
		"no rules":      {"", 1},
		"Docker":        {replies + "-A FORWARD -o docker0 -j ACCEPT\n-A FORWARD -i docker0 -j ACCEPT\n", 1},
		"no replies":    {"-A FORWARD -i clo+ -j ACCEPT\n", 1},
		"by link":       {replies + "-A FORWARD -i clo+ -j ACCEPT\n", 0},
		"by range":      {replies + "-A FORWARD -s 10.231.0.0/16 -o eth0 -j ACCEPT\n", 0},
		"unknown match": {"-A FORWARD -m mark --mark 0x1 -j ACCEPT\n", 0},
	} {
		walls := []*firewall{parseLegacy("-P FORWARD DROP\n" + tc.rules)}
		if got := evalOutbound(walls, netip.MustParsePrefix("10.231.0.0/16"), "eth0", bootRules{}); len(got) != tc.want {
			t.Errorf("%s: got %v, want %d problems", name, got, tc.want)
		}
	}
}
