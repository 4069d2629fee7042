package preflight

import (
	"net/netip"
	"testing"
)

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
