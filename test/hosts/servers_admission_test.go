package hosts_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestServerDescendsFromKey removes one server by name, and one with the key that created its token. Both tokens must be revoked.
func TestServerDescendsFromKey(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{})
	key := persist(t, func(ctx context.Context) (client.CreatedKey, error) {
		return c.Client().CreateKey(ctx, client.CreateKeyRequest{Name: "leaked", Role: "admin"})
	})
	for _, removal := range [][]string{{"server", "rm", "by-server"}, {"key", "revoke", key.ID, "--with-descendants", "--yes"}} {
		m, token := c.Lab.Machine("by-"+removal[0]), c.Token("server", "--api-url", "http://127.0.0.1:3000", "--api-key", key.Secret)
		approval, joined := joinUntilApproval(t, c, m, token.Text)
		mustRun(t, c.Server, "server", "approve", approval)
		joined()
		hasAll(t, mustRun(t, c.Server, "key", "show", key.ID), 0, 0, "ADMITTED server", m.Name)
		mustRun(t, c.Server, removal...)
		if names := serverNames(t, c); len(names) != 1 {
			t.Errorf("servers after %q: %q", removal, names)
		}
		for _, one := range persist(t, c.Client().ListJoinTokens) {
			if one.State != "revoked" {
				t.Errorf("a token is %s after %q", one.State, removal)
			}
		}
	}
}

// joinUntilApproval starts to join a server. It returns the code that the host prints, and a function that waits for the join's end.
func joinUntilApproval(t *testing.T, c *harness.Cluster, m *harness.Machine, token string, flags ...string) (string, func()) {
	t.Helper()
	log := filepath.Join(m.Dir, "join.log")
	var joining sync.WaitGroup
	t.Cleanup(joining.Wait)
	joining.Go(func() {
		m.Run(t.Context(), "sh", append([]string{
			"-c", `exec "$@" >"$0" 2>&1`, log, harness.Binary(t), "join", c.Server.Addr.String(), "--role", "server", "--token", token,
			"--no-start", "--data-dir", m.DataDir(), "--node-name", m.Name,
		}, flags...)...)
	})
	var printed []string
	c.Wait("the code", func(context.Context) bool {
		text, _ := os.ReadFile(log)
		printed = regexp.MustCompile(`server approve (\w+)`).FindStringSubmatch(string(text))
		return printed != nil
	})
	return printed[1], joining.Wait
}

func TestServerWaitsForApproval(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Flags: []string{"--approve-servers"}})
	m := c.Lab.Machine("second")
	approval, joined := joinUntilApproval(t, c, m, c.Token("server").Text, "--approve-servers")
	out, code := c.Server.Run(t.Context(), "curl", "-s", "--noproxy", "*", "-o", "/dev/null", "-w", "%{http_code}", "-H", "X-API-Key: "+c.AdminKey(),
		"-d", `"`+approval+`"`, "http://127.0.0.1:3000/daemon/approve-server")
	hasAll(t, out, code, 0, "404")
	if out, code = try(t, c.Server, "server", "approve", m.Name); code == 0 {
		t.Errorf("approved without the code: %s", out)
	}
	out, code = try(t, c.Server, "server", "ls")
	hasAll(t, out, code, 0, "host second", "waits to become a server")
	if keys, _ := filepath.Glob(filepath.Join(m.DataDir(), "*", "server", "store", "master.key")); len(keys) > 0 || len(serverNames(t, c)) != 1 {
		t.Fatalf("the host was admitted without approval, and has %q", keys)
	}

	mustRun(t, c.Server, "server", "approve", approval)
	joined()
	if names := serverNames(t, c); len(names) != 2 {
		t.Errorf("servers after the approval: %q", names)
	}
}
