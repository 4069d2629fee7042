package api_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// withNodeFiles routes all volume and VM requests that the server sends to nodes to the handler.
func withNodeFiles(h http.HandlerFunc) func(*server.Config) {
	return func(cfg *server.Config) {
		cfg.NodeFiles = func(types.NodeID) (*http.Client, error) { return &http.Client{Transport: handlerTransport{h}}, nil }
	}
}

func acceptAll(http.ResponseWriter, *http.Request) {}

// writeVolume writes a file with a volume token, and returns the status.
func (c *caller) writeVolume(id, token string) int {
	return c.with("").do("PUT", "/volumecontent/"+id+"/file?path=/a", "x", "Authorization", "Bearer "+token).Code
}

func TestVolumeTokenIsRevokedWithItsHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.NewCluster(t, withNodeFiles(acceptAll))
		admin := &caller{handler: c.Handler(), key: c.Key(t)}
		owner := admin.with(c.KeyIn(t, "web", types.KeyAdmin))
		id := decode[client.Volume](t, owner.ok(t, "POST", "/v1/volumes", `{"name":"data"}`)).ID
		keyID, key := owner.newKey(t, `{"name":"a","role":"sandboxes"}`)
		_, expiring := owner.newKey(t, `{"name":"b","role":"sandboxes","ttl_seconds":60}`)
		user := func(name string) *caller { return admin.with(signedIn(t, c, name, "member", "web")) }
		for _, tt := range []struct {
			name   string
			holder *caller
			end    func()
		}{
			{"revoked key", key, func() { owner.ok(t, "DELETE", "/v1/keys/"+keyID, "") }},
			{"expired key", expiring, func() { <-time.After(2 * time.Minute) }},
			{"ended session", user("ada"), func() { admin.ok(t, "DELETE", "/v1/users/ada/sessions/all", "") }},
			{"removed user", user("bob"), func() { admin.ok(t, "DELETE", "/v1/users/bob", "") }},
			{"lost role", user("eve"), func() { owner.ok(t, "PUT", "/v1/users/eve/role", `{"role":"viewer"}`) }},
			{"rotated", owner, func() { owner.ok(t, "POST", "/v1/volumes/data/rotate-token", "") }},
		} {
			token := decode[struct{ Token string }](t, tt.holder.ok(t, "GET", "/volumes/"+id, "")).Token
			before := admin.writeVolume(id, token)
			tt.end()
			if after := admin.writeVolume(id, token); before != http.StatusOK || after != http.StatusForbidden {
				t.Errorf("%s: status %d before and %d after", tt.name, before, after)
			}
		}
		fresh := decode[client.Volume](t, admin.do("GET", "/v1/volumes/data", "", client.ProjectHeader, "web")).Token
		if got := admin.writeVolume(id, fresh); got != http.StatusOK {
			t.Errorf("a cluster administrator's new token: status %d", got)
		}
		other := decode[client.Volume](t, owner.ok(t, "POST", "/v1/volumes", `{"name":"other"}`)).ID
		if a, b := admin.writeVolume(other, fresh), admin.writeVolume(id, strings.Replace(fresh, c.KeyID(t, admin.key), "local", 1)); a != http.StatusForbidden || b != http.StatusForbidden {
			t.Errorf("status %d for another volume, %d for an altered token", a, b)
		}
	})
}

func TestOldVolumeTokenWorksUntilRotated(t *testing.T) {
	c := servertest.NewCluster(t, withNodeFiles(acceptAll))
	admin := &caller{handler: c.Handler(), key: c.Key(t)}
	id := decode[client.Volume](t, admin.ok(t, "POST", "/v1/volumes", `{"name":"data"}`)).ID
	secret, err := c.Records.Secret(t.Context(), "volume-files", sha256.Size)
	if err != nil {
		t.Fatal(err)
	}
	mac := hmac.New(sha256.New, secret)
	_, _ = mac.Write([]byte("volume:" + id))
	old := hex.EncodeToString(mac.Sum(nil))
	if got := admin.writeVolume(id, old); got != http.StatusOK {
		t.Errorf("before the rotation: status %d", got)
	}
	fresh := decode[client.Volume](t, admin.ok(t, "POST", "/v1/volumes/data/rotate-token", "")).Token
	if a, b := admin.writeVolume(id, old), admin.writeVolume(id, fresh); a != http.StatusForbidden || b != http.StatusOK {
		t.Errorf("after the rotation: status %d for the old token, %d for the new one", a, b)
	}
}

func TestVolumeWritesAreAuditedInTheirProject(t *testing.T) {
	c := servertest.NewCluster(t, withNodeFiles(acceptAll))
	handler := audited(t, c)
	ada, root := &caller{handler: handler, key: signedIn(t, c, "ada", "member", "web")}, &caller{handler: asRoot(handler)}
	v := decode[struct{ VolumeID, Token string }](t, ada.ok(t, "POST", "/volumes", `{"name":"data"}`))
	rootToken := decode[client.Volume](t, root.do("GET", "/v1/volumes/data", "", client.ProjectHeader, "web")).Token
	for token, user := range map[string]string{v.Token: "ada", rootToken: ""} {
		status := ada.writeVolume(v.VolumeID, token)
		got := decode[[]client.AuditRecord](t, root.do("GET", "/v1/audit?limit=1", "", client.ProjectHeader, "web"))
		if status != http.StatusOK || len(got) != 1 || got[0].Operation != "PUT /volumecontent/{id}/file" || got[0].Project != "web" || got[0].User != user || got[0].Key == "" || got[0].Client == "" {
			t.Errorf("status %d, audit log %+v", status, got)
		}
	}
}
