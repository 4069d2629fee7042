package sandboxes

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

func TestEgressLine(t *testing.T) {
	for want, e := range map[string]client.EgressEntry{
		"denied tcp 192.0.2.7:22 rule 0.0.0.0/0": {Protocol: "tcp", Address: "192.0.2.7", Port: 22, Verdict: "denied", Rule: "0.0.0.0/0"},
		"closed tls a.test:443 address 192.0.2.7, sent 10B, received 20B": {
			Protocol: "tls", Name: "a.test", Address: "192.0.2.7", Port: 443, Verdict: "allowed", Rule: "*", Closed: true, SentBytes: 10, ReceivedBytes: 20,
		},
		`denied tls "\x1b[2J\n":443 3 earlier entries were skipped`: {Protocol: "tls", Name: "\x1b[2J\n", Port: 443, Verdict: "denied", Skipped: 3},
	} {
		if got := strings.Join(strings.Fields(egressLine(&e))[2:], " "); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
