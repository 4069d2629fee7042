package guest

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
)

// localCertificates is where update-ca-certificates finds the certificates when it rebuilds the bundle.
const localCertificates = "usr/local/share/ca-certificates/cloister-egress.crt"

// installCertificates adds PEM certificates to the image's CA bundle. It sets the variables of the programs that have their own roots, unless
// they are set.
func (s *Server) installCertificates(certificates string) error {
	certificates = strings.TrimSpace(certificates)
	name, bundle, err := s.readBundle()
	if err != nil {
		return err
	}
	if !strings.Contains(bundle, certificates) {
		bundle = strings.TrimSpace(bundle + "\n" + certificates)
		err = s.writeFile(name, bundle+"\n")
	}
	if err := errors.Join(err, s.writeFile(localCertificates, certificates+"\n")); err != nil {
		return err
	}
	files := map[string]string{"NODE_EXTRA_CA_CERTS": localCertificates}
	if bundle != certificates { // these replace a program's roots, so the bundle must also have the public ones
		files["SSL_CERT_FILE"], files["REQUESTS_CA_BUNDLE"], files["CURL_CA_BUNDLE"] = name, name, name
	}
	return s.settings.update(func(next *settings) error {
		for variable, file := range files {
			if _, set := next.env[variable]; !set {
				next.env[variable] = filepath.Join("/", s.cfg.Root, file)
			}
		}
		return nil
	})
}

// readBundle returns the image's CA bundle. If there is none, it returns the most common name.
func (s *Server) readBundle() (name, content string, err error) {
	names := []string{"etc/ssl/certs/ca-certificates.crt", "etc/pki/tls/certs/ca-bundle.crt", "etc/ssl/ca-bundle.pem", "etc/ssl/cert.pem"}
	for _, name := range names {
		raw, err := os.ReadFile(filepath.Join(s.cfg.Root, name)) //nolint:gosec // One of the fixed names above.
		if !errors.Is(err, os.ErrNotExist) {
			return name, strings.TrimSpace(string(raw)), err
		}
	}
	return names[0], "", nil
}
