package matrix_test

import (
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/issuer"
)

// injectHost is a name that outboundRules allows.
const injectHost = "api.second.test"

// newHTTPSServer returns a server for injectHost that responds with the header that the path names, and a file with its CA.
func newHTTPSServer(t *testing.T) (s *http.Server, caFile string) {
	t.Helper()
	cert, key, err := issuer.NewRoot(time.Now())
	must(t, err)
	ca, err := issuer.ParseCA(cert, key)
	must(t, err)
	leaf, err := ca.Issue(injectHost)
	must(t, err)
	caFile = filepath.Join(t.TempDir(), "ca.pem")
	must(t, os.WriteFile(caFile, []byte(ca.PEM()), 0o600))
	s = &http.Server{
		TLSConfig: &tls.Config{Certificates: []tls.Certificate{*leaf}},
		Handler:   http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = fmt.Fprint(w, r.Header.Get(r.URL.Path[1:])) }),
	}
	t.Cleanup(func() { _ = s.Close() })
	return s, caFile
}

// identity returns the subject of the token that the sandbox's requests carry.
func (s *subject) identity(t *testing.T) string {
	t.Helper()
	_, text := s.call(t, "fetch", "https://"+injectHost+"/Token")
	token, err := jwt.ParseSigned(text, []jose.SignatureAlgorithm{jose.ES256})
	must(t, err)
	var claims jwt.Claims
	must(t, token.UnsafeClaimsWithoutVerification(&claims))
	return claims.Subject
}

// injectedHeaders adds a secret and an identity token to a running sandbox, and rotates the secret after the operation.
func injectedHeaders() feature {
	const keyURL = "https://" + injectHost + "/Key"
	var before, outdated string
	return feature{
		name: "injected headers",
		request: func(_ *testing.T, s *subject) {
			s.request.IAM = []byte(`{"tokens":{"lab":{"audience":"lab","tokenType":"JWT-SVID"}}}`)
		},
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			_, err := s.api.CreateSecret(t.Context(), client.CreateSecretRequest{Name: s.name, Value: "first"})
			must(t, err)
			rules, headers := s.get(t).Egress, map[string]string{"Key": "${e2b.secrets." + s.name + "}", "Token": "${e2b.identity.tokens.lab}"}
			rules.Headers = map[string]map[string]string{injectHost: headers}
			_, err = s.api.SetSandboxEgress(t.Context(), s.ID, rules)
			must(t, err)
			encoded, err := json.Marshal(headers)
			must(t, err)
			s.request.Network.Rules = fmt.Appendf(nil, `{%q:[{"transform":{"headers":%s}}]}`, injectHost, encoded) // for a create from a snapshot
			before = s.identity(t)
		},
		paused: func(*testing.T, *subject) { outdated = before },
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == deleted {
				return
			}
			result.want(t, "fetch", keyURL, "first")
			_, err := s.api.RotateSecret(t.Context(), s.name, client.RotateSecretRequest{Value: "second"})
			must(t, err)
			result.want(t, "fetch", keyURL, "second")
			if got := result.identity(t); got == outdated || !strings.Contains(got, "/"+project+"/"+result.ID+"/") {
				t.Errorf("the token's subject is %s, and was %s", got, before)
			}
		},
	}
}
