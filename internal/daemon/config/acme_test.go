package config

import (
	"strings"
	"testing"
)

func TestInvalidACMESettings(t *testing.T) {
	for want, change := range map[string]func(*Config){
		"no effect without acme": func(c *Config) { c.ACME = false },
		"requires domain":        func(c *Config) { c.Domain = "" },
		"acme and tls-cert":      func(c *Config) { c.TLSCert = "cert.pem" },
		"set only one":           func(c *Config) { c.ACMEHook = "/bin/true" },
		"absolute path":          func(c *Config) { c.ACMEDNSServer, c.ACMEHook = "", "hook" },
		"https:// URL":           func(c *Config) { c.ACMEDirectory = "letsencrypt" },
		"HOST:PORT":              func(c *Config) { c.ACMEDNSServer = "ns1" },
		"ALGORITHM:NAME:SECRET":  func(c *Config) { c.ACMEDNSKey = "name:c2VjcmV0" },
	} {
		c := Default()
		c.ACME, c.Domain, c.ACMEDNSServer, c.ACMEDNSKey = true, "example.org", "ns1:53", "hmac-sha256:name:c2VjcmV0\n"
		if err := c.validateACME(); err != nil {
			t.Fatal(err)
		}
		change(c)
		if err := c.validateACME(); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "c2VjcmV0") {
			t.Errorf("got %v, want an error with %q and without the secret", err, want)
		}
	}
}
