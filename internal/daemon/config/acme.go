package config

import (
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
)

const letsEncrypt = "https://acme-v02.api.letsencrypt.org/directory"

// TSIGKey signs DNS updates. Secret is in Base64.
type TSIGKey struct{ Algorithm, Name, Secret string }

// TSIGKey returns acme-dns-key, or the zero value if that is empty.
func (c *Config) TSIGKey() (TSIGKey, error) {
	if c.ACMEDNSKey == "" {
		return TSIGKey{}, nil
	}
	algorithm, rest, _ := strings.Cut(strings.TrimSpace(c.ACMEDNSKey), ":")
	key := TSIGKey{Algorithm: strings.ToLower(algorithm)}
	key.Name, key.Secret, _ = strings.Cut(rest, ":")
	secret, err := base64.StdEncoding.DecodeString(key.Secret)
	if err != nil || len(secret) == 0 || key.Name == "" || !slices.Contains([]string{"hmac-sha1", "hmac-sha256", "hmac-sha384", "hmac-sha512"}, key.Algorithm) {
		return TSIGKey{}, errors.New("acme-dns-key: expected ALGORITHM:NAME:SECRET, with an algorithm such as hmac-sha256 and the secret in Base64")
	}
	return key, nil
}

func (c *Config) validateACME() error {
	switch u, err := url.Parse(c.ACMEDirectory); {
	case !c.ACME && c.ACMEEmail+c.ACMEHook+c.ACMEDNSServer != "":
		return errors.New("acme-email, acme-hook and acme-dns-server have no effect without acme: set acme, or remove them")
	case !c.ACME:
		return nil
	case c.Domain == "":
		return errors.New("acme requires domain, such as sandbox.example.org")
	case c.TLSCert != "":
		return errors.New("acme and tls-cert both supply the certificate: set only one")
	case c.ACMEHook != "" && c.ACMEDNSServer != "":
		return errors.New("acme-hook and acme-dns-server both answer the challenge: set only one")
	case c.ACMEHook != "" && !filepath.IsAbs(c.ACMEHook):
		return fmt.Errorf("acme-hook %q: expected the absolute path of a program", c.ACMEHook)
	case err != nil || u.Scheme != "https" || u.Host == "":
		return fmt.Errorf("acme-directory %q: expected an https:// URL", c.ACMEDirectory)
	}
	if _, port, err := net.SplitHostPort(c.ACMEDNSServer); c.ACMEDNSServer != "" && (err != nil || !isPort(port, 1)) {
		return fmt.Errorf("acme-dns-server %q: expected HOST:PORT, such as ns1.example.org:53", c.ACMEDNSServer)
	}
	_, err := c.TSIGKey()
	return err
}
