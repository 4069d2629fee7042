package guest

import (
	"os"
	"path/filepath"
	"testing"
)

func TestCertificateVariables(t *testing.T) {
	const init = `{"caBundle":"egress","envVars":{"CURL_CA_BUNDLE":"/own"}}`
	a := newAgent(t)
	a.initialize(t, init)
	a.initialize(t, init)
	env := a.settings.get().env
	if extra, _ := os.ReadFile(env["NODE_EXTRA_CA_CERTS"]); string(extra) != "egress\n" || env["REQUESTS_CA_BUNDLE"] != "" {
		t.Errorf("without a bundle in the image: %q, %v", extra, env)
	}
	bundle := filepath.Join(a.root, "etc/ssl/certs/ca-certificates.crt")
	must(t, os.WriteFile(bundle, []byte("public\n"), 0o644))
	a.initialize(t, init)
	env = a.settings.get().env
	if all, _ := os.ReadFile(bundle); string(all) != "public\negress\n" || env["REQUESTS_CA_BUNDLE"] != bundle || env["SSL_CERT_FILE"] != bundle || env["CURL_CA_BUNDLE"] != "/own" {
		t.Errorf("with a bundle: %q, %v", all, env)
	}
}
