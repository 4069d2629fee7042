package install

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/installer"
)

// TestWelcomeForRemoteClients checks the instructions for remote clients of a cluster with a domain.
func TestWelcomeForRemoteClients(t *testing.T) {
	for domain, want := range map[string]bool{"sandbox.lab:3002": true, "": false} {
		var output strings.Builder
		welcome(&output, &installer.Outcome{Domain: domain, Access: installer.Access{KeyFile: "/srv/cloister/admin.key"}})
		for _, text := range []string{"https://api.sandbox.lab:3002.", "/srv/cloister/tls/bundle.pem", "SSL_CERT_FILE=$PWD/bundle.pem", "port 443", "E2B_DOMAIN=sandbox.lab:3002 "} {
			if strings.Contains(output.String(), text) != want {
				t.Errorf("domain %q: %s\nwith %q: want %t", domain, output.String(), text, want)
			}
		}
	}
}

// TestStoppedServerIsNotCalledReady checks the report of a run whose --limit has left a stopped server alone.
func TestStoppedServerIsNotCalledReady(t *testing.T) {
	var output strings.Builder
	commands{}.outcome(&output, &installer.Outcome{Hosts: []installer.Result{{Host: "one", Role: installer.RoleNode}}})
	if got := output.String(); strings.Contains(got, "is ready") || !strings.Contains(got, "The server is not running") {
		t.Errorf("got %q; want it to name the stopped server", got)
	}
}
