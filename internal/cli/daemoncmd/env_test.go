package daemoncmd

import (
	"bytes"
	"encoding/json"
	"os/exec"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

// TestEnvIsShellSafe evaluates the output of `cloister env` in a shell, with a path that contains shell syntax.
func TestEnvIsShellSafe(t *testing.T) {
	const path = "/a b/$(touch x)`id`'\"\\\n;exit 1/bundle.pem"
	vars := variables(client.LocalEnvironment{Domain: "cloister.localhost:3002", Key: "k", Bundle: path})
	var script bytes.Buffer
	if err := writeLines(&script, vars, shellLine); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "sh", "-c", script.String()+`printf '%s|' "$E2B_DOMAIN" "$E2B_API_KEY" "$SSL_CERT_FILE" "${E2B_API_URL-gone}" "${E2B_SANDBOX_URL-gone}"`)
	cmd.Env = []string{"E2B_API_URL=http://elsewhere", "E2B_SANDBOX_URL=http://elsewhere"}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if diff := cmp.Diff([]string{"cloister.localhost:3002", "k", path, "gone", "gone", ""}, strings.Split(string(out), "|")); diff != "" {
		t.Error(diff)
	}
	if err := writeLines(&script, vars, dotenvLine); err == nil {
		t.Error("a value with quotes and a line break was accepted for an .env file")
	}
	var read map[string]string
	script.Reset()
	if err := (&command.App{Out: &script}).Encode(valuesOf(vars)); err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(script.Bytes(), &read); err != nil || read["SSL_CERT_FILE"] != path {
		t.Errorf("JSON: %q, %v", read, err)
	}
}

func TestEnvForms(t *testing.T) {
	vars := []variable{{"E2B_API_URL", ""}, {"E2B_DOMAIN", "cloister.localhost:3002"}, {"SSL_CERT_FILE", `/it is\here`}}
	for name, c := range map[string]struct {
		line func(variable) (string, error)
		want string
	}{
		"sh":     {shellLine, "unset E2B_API_URL\nexport E2B_DOMAIN=cloister.localhost:3002\nexport SSL_CERT_FILE='/it is\\here'\n"},
		"fish":   {fishLine, "set -e E2B_API_URL\nset -gx E2B_DOMAIN 'cloister.localhost:3002'\nset -gx SSL_CERT_FILE '/it is\\\\here'\n"},
		"dotenv": {dotenvLine, "E2B_DOMAIN=cloister.localhost:3002\nSSL_CERT_FILE='/it is\\here'\n"},
	} {
		var out strings.Builder
		if err := writeLines(&out, vars, c.line); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		if diff := cmp.Diff(c.want, out.String()); diff != "" {
			t.Errorf("%s: %s", name, diff)
		}
	}
}

// TestEnvWithoutDomain checks that URLs are exported if the host has no domain.
func TestEnvWithoutDomain(t *testing.T) {
	want := []variable{
		{"E2B_API_URL", "http://192.0.2.7:3000"},
		{"E2B_SANDBOX_URL", "http://192.0.2.7:3002"},
		{"E2B_VOLUME_API_URL", "http://192.0.2.7:3000"},
		{"E2B_MAX_CONNECTIONS", maxConnections},
		{"E2B_KEEPALIVE_EXPIRY", idleSeconds},
	}
	got := variables(client.LocalEnvironment{APIURL: "http://192.0.2.7:3000", SandboxURL: "http://192.0.2.7:3002"})
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(variable{})); diff != "" {
		t.Error(diff)
	}
}

func TestOnlyLoopbackHostsBypassAProxy(t *testing.T) {
	for env, want := range map[client.LocalEnvironment]string{
		{Domain: "cloister.localhost:3002"}:                                    ".cloister.localhost",
		{Domain: "sbx.example.org"}:                                            "",
		{APIURL: "http://127.0.0.1:3000", SandboxURL: "http://127.0.0.1:3002"}: "127.0.0.1",
		{APIURL: "http://localhost:3000", SandboxURL: "http://192.0.2.7:3002"}: "localhost",
	} {
		if got := strings.Join(localHosts(env), ","); got != want {
			t.Errorf("%+v: got %q, want %q", env, got, want)
		}
	}
}

// TestEnvExtendsNoProxy checks that each format retains the user's entries. The shells evaluate their commands twice.
func TestEnvExtendsNoProxy(t *testing.T) {
	const host = ".cloister.localhost"
	for before, want := range map[string]string{
		"":                      host + " " + host,
		"NO_PROXY=a":            "a," + host + " a," + host,
		"no_proxy=a,b":          "a,b," + host + " a,b," + host,
		"NO_PROXY=a no_proxy=b": "a," + host + " b," + host,
		"no_proxy=*":            "* *",
		"NO_PROXY=" + host:      host + " " + host,
	} {
		environ := append(strings.Fields(before), "HTTPS_PROXY=http://127.0.0.1:1")
		for shell, script := range map[string]string{"sh": "set -eu\n" + shellNoProxy(host), "fish": fishNoProxy(host)} {
			cmd := exec.CommandContext(t.Context(), shell, "-c", script+script+"/usr/bin/printenv NO_PROXY no_proxy")
			cmd.Env = append([]string{"HOME=" + t.TempDir()}, environ...)
			if out, err := cmd.Output(); err != nil || strings.Join(strings.Fields(string(out)), " ") != want {
				t.Errorf("%s with %q: got %q, %v; want %q", shell, before, out, err, want)
			}
		}
		if got := valuesOf(noProxyVariables(environ, []string{host})); got["NO_PROXY"]+" "+got["no_proxy"] != want {
			t.Errorf("JSON with %q: got %q, want %q", before, got, want)
		}
	}
	if got := noProxyVariables(nil, []string{host}); got != nil {
		t.Errorf("without a proxy: got %q", got)
	}
}
