package auth

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// StoreServerName is the name in the certificate of every server's store port.
const StoreServerName = string(types.RoleServer) + "." + memberDomain

// storeTrustDomain takes the place of the cluster ID in the store's certificates.
const storeTrustDomain = "store"

// CAFiles returns the names of the certificate and the key in the directory of a CA.
func CAFiles() []string { return []string{caCertFile, caKeyFile} }

// CreateStoreCA creates the CA with which servers authenticate each other on the store port, in dir. The cluster CA cannot be used there,
// because etcd accepts every certificate of its CA, and reads that CA only once.
func CreateStoreCA(dir string) error {
	ca, err := NewMemberCA(storeTrustDomain)
	if err != nil {
		return err
	}
	key, err := ca.KeyPEM()
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err == nil {
		err = writePair(dir, caKeyFile, key, caCertFile, ca.CertPEM())
	}
	if err != nil {
		return fmt.Errorf("create the store CA: %w", err)
	}
	return nil
}

// StoreFiles are the paths of the TLS files of a server's store port.
type StoreFiles struct{ CA, Cert, Key string }

// IssueStoreCertificate issues a server's certificate from the store CA in dir, unless dir already has one. Every server has the CA's key,
// so the certificate is valid for as long as the CA.
func IssueStoreCertificate(dir, serverID string) (StoreFiles, error) {
	const name = "peer"
	files := StoreFiles{CA: filepath.Join(dir, caCertFile), Cert: filepath.Join(dir, name+".pem"), Key: filepath.Join(dir, name+"-key.pem")}
	certPEM, certErr := os.ReadFile(files.CA)
	keyPEM, err := os.ReadFile(filepath.Join(dir, caKeyFile)) //nolint:gosec // the operator's data directory
	if err = errors.Join(certErr, err); err != nil {
		return files, errdefs.Unavailablef("read the store CA: %v", err)
	}
	ca, err := LoadMemberCA(certPEM, keyPEM)
	if err != nil {
		return files, err
	}
	if text, err := os.ReadFile(files.Cert); err == nil {
		if cert, err := parseCert(text); err == nil && ca.cert.CheckSignature(x509.ECDSAWithSHA256, cert.RawTBSCertificate, cert.Signature) == nil {
			return files, nil
		}
	}
	id, err := ca.Issue(types.Member{Role: types.RoleServer, ID: serverID}, caLifetime, nil)
	if err != nil {
		return files, err
	}
	stored := id.current().stored
	_, _, err = Leaf{CertPEM: []byte(stored.CertPEM), KeyPEM: []byte(stored.KeyPEM)}.Write(dir, name)
	return files, err
}
