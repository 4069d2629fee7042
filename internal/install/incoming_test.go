package install

import "testing"

func TestListIncoming(t *testing.T) {
	for text, wall := range map[string]firewall{
		"let in 3004/tcp, 3006/udp":                  {},
		"--add-port=3004/tcp --add-port=3006/udp &&": {table: "firewalld"},
		"ufw allow 3004/tcp && ufw allow 3006/udp":   {table: "filter", chains: []string{"ufw-before-forward"}},
	} {
		checkFinding(t, text, listIncoming([]firewall{wall}, []string{"3004/tcp", "3006/udp"})[0], want{LevelOK, text})
	}
}
