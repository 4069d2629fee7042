package hosts_test

import (
	"context"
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
		out, code := joinServer(t, c.Server, m, token.Text)
		hasAll(t, out, code, 0)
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
