package api_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// TestRevokeDescendants uses a leaked key to create a key, which creates a join token, with which a host joins.
func TestRevokeDescendants(t *testing.T) {
	cluster, st, authority := joinable(t)
	as := func(key string) *caller { return &caller{handler: cluster.Handler(), key: key} }
	root := as(cluster.Key(t))

	leaked := decode[client.CreatedKey](t, root.do("POST", "/v1/keys", `{"name":"leaked","role":"admin"}`))
	child := decode[client.CreatedKey](t, as(leaked.Secret).do("POST", "/v1/keys", `{"name":"child","role":"admin"}`))
	grandchild := decode[client.CreatedKey](t, as(child.Secret).do("POST", "/v1/keys", `{"name":"grandchild","role":"sandboxes"}`))
	token := decode[client.CreatedJoinToken](t, as(child.Secret).do("POST", "/v1/tokens", `{"uses":0}`))
	admit(t, st, authority, token.Text, types.Member{Role: types.RoleNode, ID: "bbbbbb"})
	kept := decode[client.CreatedJoinToken](t, root.do("POST", "/v1/tokens", `{}`))

	// The intermediate key is revoked, but its descendants still descend from the first key.
	if w := root.do("DELETE", "/v1/keys/"+child.ID, ""); w.Code != http.StatusNoContent {
		t.Fatalf("revoke the child: %d %s", w.Code, w.Body)
	}
	made := decode[client.KeyDetails](t, root.do("GET", "/v1/keys/"+leaked.ID, "")).Made
	if len(made.Keys) != 1 || made.Keys[0].ID != grandchild.ID || len(made.Tokens) != 1 || made.Tokens[0].ID != token.ID || len(made.Members) != 1 {
		t.Errorf("descendants of the key: %+v", made)
	}

	ended := decode[client.KeyDescendants](t, root.do("DELETE", "/v1/keys/"+leaked.ID+"?descendants=true", ""))
	if len(ended.Keys) != 2 || len(ended.Tokens) != 1 || len(ended.Members) != 1 || ended.Members[0].ID != "bbbbbb" {
		t.Errorf("revoked: %+v", ended)
	}
	for _, key := range []string{leaked.Secret, child.Secret, grandchild.Secret} {
		if w := as(key).do("GET", "/v1/status", ""); w.Code != http.StatusUnauthorized {
			t.Errorf("revoked key: %d, want 401", w.Code)
		}
	}
	if !st.Denied(types.Member{Role: types.RoleNode, ID: "bbbbbb"}, "") {
		t.Error("the joined node is still a member")
	}
	for _, tk := range decode[[]client.JoinToken](t, root.do("GET", "/v1/tokens", "")) {
		if want := tk.ID == kept.ID; (tk.State == "valid") != want {
			t.Errorf("token %s is %s", tk.ID, tk.State)
		}
	}
}

func admit(t *testing.T, st *store.Store, authority *auth.RotatingCA, token string, m types.Member) {
	t.Helper()
	id, hash, err := authority.ReadToken(token)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Now()
	_, err = st.Admit(t.Context(), store.Admission{TokenID: id, TokenHash: hash, Member: store.Member{
		Role: m.Role, ID: m.ID, Name: "joined-" + m.ID, KeyFingerprint: "f", JoinedAt: now, Certificates: []store.Certificate{{Serial: "1", ExpiresAt: now.Add(time.Hour)}},
	}}, now)
	if err != nil {
		t.Fatal(err)
	}
}

// TestRevokeKeepsLastAdminKey checks that revoking the ancestor of all keys is rejected with advice.
func TestRevokeKeepsLastAdminKey(t *testing.T) {
	cluster := servertest.NewCluster(t, nil)
	root := &caller{handler: cluster.Handler(), key: cluster.Key(t)}
	child := decode[client.CreatedKey](t, root.do("POST", "/v1/keys", `{"name":"child","role":"admin"}`))
	first := child.MadeBy[0]
	w := root.do("DELETE", "/v1/keys/"+first+"?descendants=true", "")
	if w.Code != http.StatusConflict || !strings.Contains(w.Body.String(), "cloister key create NAME --role admin") {
		t.Errorf("%d %s", w.Code, w.Body)
	}
	if w := root.do("GET", "/v1/keys/"+child.ID, ""); w.Code != http.StatusOK {
		t.Errorf("child key after the rejected revocation: %d %s", w.Code, w.Body)
	}
	for target, want := range map[string]int{"/v1/keys/none": 404, "/v1/keys/none?descendants=true": 404, "/v1/keys/none?descendants=perhaps": 400} {
		method := "DELETE"
		if !strings.Contains(target, "?") {
			method = "GET"
		}
		if w := root.do(method, target, ""); w.Code != want {
			t.Errorf("%s %s: %d %s", method, target, w.Code, w.Body)
		}
	}
}
