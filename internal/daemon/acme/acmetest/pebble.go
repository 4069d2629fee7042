// Package acmetest configures Pebble, an ACME CA for tests.
package acmetest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// Pebble returns the arguments of env that run a CA at listen, and the file that verifies it. It resolves challenges only at resolver, and
// issues certificates with the given lifetime.
func Pebble(tb testing.TB, listen, resolver string, lifetime time.Duration) (args []string, caFile string) {
	tb.Helper()
	dir := tb.TempDir()
	host, _, _ := net.SplitHostPort(listen)
	cert, key, settings := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), filepath.Join(dir, "pebble.json")
	text := fmt.Sprintf(`{"pebble": {"listenAddress": %q, "certificate": %q, "privateKey": %q, "certificateValidityPeriod": %.0f}}`, listen, cert, key, lifetime.Seconds())
	out, err := exec.CommandContext(tb.Context(), "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", //nolint:gosec // the test's files
		"-keyout", key, "-out", cert, "-subj", "/CN=pebble", "-addext", "subjectAltName=IP:"+host).CombinedOutput()
	if err = errors.Join(err, os.WriteFile(settings, []byte(text), 0o600)); err != nil {
		tb.Fatalf("configure Pebble: %v: %s", err, out)
	}
	return []string{"PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0", "PEBBLE_AUTHZREUSE=0", "pebble", "-config", settings, "-dnsserver", resolver}, cert
}
