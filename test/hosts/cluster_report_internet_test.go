package hosts_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestReportNamesTrialsWithoutInternet uses sandboxes that have no outbound rules. Only those that try to leave are disturbed.
func TestReportNamesTrialsWithoutInternet(t *testing.T) {
	lab := harness.NewLab(t)
	m := lab.Machine("server")
	useNameServer(t, m, lab.Machine("dns"))
	withOwnResolvConf(t, m, harness.Binary(t))
	m.Start("up", "--base-sources", "dir:"+harness.TinyTree(t, "getent"))
	create := func() string { return cliOn(t, m, "sandbox", "create", "--no-internet", "-m", "job=eval") }
	quiet, named, numbered, resumed := create(), create(), create(), create()
	cliOn(t, m, "sandbox", "pause", resumed)
	cliOn(t, m, "sandbox", "resume", resumed)
	forked := cliOn(t, m, "sandbox", "fork", quiet)
	cliOn(t, m, "sandbox", "exec", quiet, "getent ahosts localhost $HOSTNAME")
	for id, command := range map[string]string{
		named: "getent hosts named.test", resumed: "getent hosts resumed.test", forked: "getent hosts forked.test", numbered: "echo >/dev/tcp/192.0.2.1/443",
	} {
		if out, code := m.CLI(t.Context(), "sandbox", "exec", id, command); code == 0 {
			t.Errorf("%s succeeded: %s", command, out)
		}
	}
	cliOn(t, m, "sandbox", "kill", quiet, named, numbered, resumed, forked)
	var out string
	harness.Eventually(t, func(ctx context.Context) error {
		if out, _ = m.CLI(ctx, "report", "-m", "job=eval"); !strings.HasPrefix(out, "Disturbed: 4 of 5") {
			return errors.New(out)
		}
		return nil
	})
	hasAll(t, out, 0, 0, "192.0.2.1:443, forked.test, named.test, resumed.test")
}
