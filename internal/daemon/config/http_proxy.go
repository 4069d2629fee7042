package config

import (
	"bytes"
	"cmp"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"os"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// SandboxProxyAddress returns the host and port of SandboxHTTPProxy. The host is empty if it is unset or invalid.
func (c *Config) SandboxProxyAddress() (host string, port uint16) {
	u, err := url.Parse(c.SandboxHTTPProxy)
	if err != nil {
		return "", 0
	}
	standard, known := map[string]string{"http": "80", "https": "443"}[u.Scheme]
	number, err := strconv.ParseUint(cmp.Or(u.Port(), standard), 10, 16)
	if !known || err != nil || number == 0 {
		return "", 0
	}
	return u.Hostname(), uint16(number)
}

// SandboxProxyEnv returns the variables that make programs use SandboxHTTPProxy, or nil. They include the daemon's own exceptions.
func (c *Config) SandboxProxyEnv() map[string]string {
	if c.SandboxHTTPProxy == "" {
		return nil
	}
	direct := "localhost,127.0.0.1,::1,0.0.0.0,." + types.NameDomain + "," + c.OverlayRange
	if own := cmp.Or(os.Getenv("NO_PROXY"), os.Getenv("no_proxy")); own != "" {
		direct += "," + own
	}
	env := map[string]string{}
	for name, value := range map[string]string{"http_proxy": c.SandboxHTTPProxy, "https_proxy": c.SandboxHTTPProxy, "no_proxy": direct} {
		env[name], env[strings.ToUpper(name)] = value, value
	}
	return env
}

// maxSandboxCA limits SandboxCAFile in bytes, because each start of a sandbox sends it.
const maxSandboxCA = 64 << 10

// SandboxCA returns the certificates in SandboxCAFile, or "" if it is not set. It omits all else, such as a private key.
func (c *Config) SandboxCA() (string, error) {
	if c.SandboxCAFile == "" {
		return "", nil
	}
	text, err := os.ReadFile(c.SandboxCAFile)
	if err != nil {
		return "", fmt.Errorf("sandbox-ca-file: %w", err)
	}
	text = textfile.PEM(text)
	var out []byte
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			out = append(out, pem.EncodeToMemory(block)...)
		}
	}
	switch begin := []byte("-----BEGIN CERTIFICATE-----"); {
	case len(out) == 0:
		return "", fmt.Errorf("sandbox-ca-file %s: it has no certificate in PEM or DER format; convert PKCS #7 with `openssl pkcs7 -print_certs`", c.SandboxCAFile)
	case bytes.Count(text, begin) > bytes.Count(out, begin):
		return "", fmt.Errorf("sandbox-ca-file %s: one of its certificates is damaged", c.SandboxCAFile)
	case len(out) > maxSandboxCA:
		return "", fmt.Errorf("sandbox-ca-file %s: it has more than 64 KiB of certificates; omit the public CAs", c.SandboxCAFile)
	}
	return string(out), nil
}

func (c *Config) validateSandboxProxy() error {
	_, err := c.SandboxCA()
	host, _ := c.SandboxProxyAddress()
	a, _ := netip.ParseAddr(host) // invalid for a name
	if c.SandboxHTTPProxy != "" && (host == "" || host == "localhost" || a.IsValid() && (!a.Is4() || !a.IsGlobalUnicast())) {
		// The URL may contain a password.
		err = errors.Join(err, errors.New("sandbox-http-proxy: expected http://HOST:PORT with a name or an IPv4 address that sandboxes can reach, not loopback"))
	}
	return err
}
