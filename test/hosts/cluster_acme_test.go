package hosts_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestPublicCertificateFailure uses a CA that does not respond. A standby must report the leader's error too.
func TestPublicCertificateFailure(t *testing.T) {
	settings := []string{"--server-only", "--acme", "--acme-directory", "https://127.0.0.1:1/dir", "--acme-hook", "/bin/true"}
	c := harness.NewCluster(t, harness.Shape{Flags: []string{"--domain", "sandbox.example.test"}})
	c.Server.Signal(os.Interrupt)
	c.Server.Again(settings...)
	check := func(m *harness.Machine) {
		t.Helper()
		for _, args := range []string{"cert ls", "status", "doctor", "events --type certificate_failed"} {
			eventually(t, time.Minute, func() error {
				if out, _ := m.CLI(t.Context(), strings.Fields(args)...); !strings.Contains(out, "127.0.0.1:1/dir") {
					return fmt.Errorf("%s on %s lacks the error:\n%s", args, m.Name, out)
				}
				return nil
			})
		}
	}
	check(c.Server)
	c.AddServer("second", settings...)
	c.AddServer("third", settings...)
	check(c.Others(c.Leader())[0])
}
