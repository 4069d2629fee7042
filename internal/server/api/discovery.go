package api

import (
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/issuer"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/injection"
)

// discoveryRoutes serve what a third party needs to verify the identity tokens of sandboxes (OpenID Connect Discovery 1.0).
func discoveryRoutes(m *injection.Manager) []httpio.Route {
	const keysPath = "/.well-known/jwks.json"
	serve := func(document func(*issuer.Tokens) any) httpio.Handler {
		return func(w http.ResponseWriter, r *http.Request) error {
			keys, err := m.Keys(r.Context())
			if err != nil {
				return err
			}
			return httpio.JSON(w, http.StatusOK, document(keys.Tokens))
		}
	}
	configuration := serve(func(t *issuer.Tokens) any {
		return map[string]any{
			"issuer": t.URL, "jwks_uri": t.URL + keysPath, "id_token_signing_alg_values_supported": []string{"ES256"},
			"response_types_supported": []string{"id_token"}, "subject_types_supported": []string{"public"},
		}
	})
	return []httpio.Route{
		{Method: "GET", Path: "/.well-known/openid-configuration", Handle: configuration, Permission: rbac.Public, Summary: "The issuer of sandbox identity tokens."},
		{Method: "GET", Path: keysPath, Handle: serve(func(t *issuer.Tokens) any { return t.Keys }), Permission: rbac.Public, Summary: "The keys that verify sandbox identity tokens."},
	}
}
