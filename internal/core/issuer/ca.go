// Package issuer signs what header injection needs: the certificates with which an egress filter decrypts a sandbox's requests, and the
// identity tokens of sandboxes.
//
// The egress CA is separate from the cluster's other CAs, and only sandboxes trust it. The package does no I/O, and its values are immutable.
package issuer

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"
)

const (
	// rootYears is long because the root is in checkpoints, whose processes cannot load another.
	rootYears = 50
	// clockSkew is how far a guest's clock may differ from the server's. It is also the lifetime of a sandbox's CA.
	clockSkew = 24 * time.Hour
)

// CA is the cluster's egress CA, or the CA of one sandbox.
type CA struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewRoot returns the certificate and key of a new egress CA, in DER.
func NewRoot(now time.Time) (cert, key []byte, err error) {
	return newCA(&x509.Certificate{
		Subject: pkix.Name{CommonName: "Cloister egress CA " + rand.Text()[:8]}, NotBefore: now.Add(-clockSkew), NotAfter: now.AddDate(rootYears, 0, 0), MaxPathLen: 1,
	}, nil)
}

// ParseCA parses the results of NewRoot or Delegate.
func ParseCA(cert, key []byte) (*CA, error) {
	c, certErr := x509.ParseCertificate(cert)
	k, keyErr := x509.ParseECPrivateKey(key)
	if err := errors.Join(certErr, keyErr); err != nil {
		return nil, fmt.Errorf("parse egress CA: %w", err)
	}
	return &CA{cert: c, key: k}, nil
}

// PEM returns the CA's certificate.
func (ca *CA) PEM() string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.cert.Raw}))
}

// Delegate returns a short-lived CA, in DER, that is valid only for the domains of the host patterns.
func (ca *CA) Delegate(patterns []string, now time.Time) (cert, key []byte, err error) {
	if len(patterns) == 0 { // the CA would have no constraint
		return nil, nil, errors.New("a sandbox's CA needs at least one host")
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "Cloister sandbox CA " + rand.Text()[:8]}, NotBefore: now.Add(-clockSkew), NotAfter: now.Add(clockSkew),
		MaxPathLenZero: true, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, PermittedDNSDomainsCritical: true,
		ExcludedIPRanges: []*net.IPNet{{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}, {IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)}},
	}
	for _, p := range patterns {
		template.PermittedDNSDomains = append(template.PermittedDNSDomains, strings.TrimPrefix(p, "*."))
	}
	return newCA(template, ca)
}

// Issue returns a server certificate for a host name, with its chain.
func (ca *CA) Issue(name string) (*tls.Certificate, error) {
	cert, key, err := sign(&x509.Certificate{
		Subject: pkix.Name{Organization: []string{"Cloister egress filter"}}, DNSNames: []string{name}, NotBefore: ca.cert.NotBefore, NotAfter: ca.cert.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, BasicConstraintsValid: true,
	}, ca)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{cert, ca.cert.Raw}, PrivateKey: key}, nil
}

func newCA(template *x509.Certificate, parent *CA) (cert, key []byte, err error) {
	template.IsCA, template.BasicConstraintsValid, template.KeyUsage = true, true, x509.KeyUsageCertSign|x509.KeyUsageCRLSign
	cert, private, err := sign(template, parent)
	if err != nil {
		return nil, nil, err
	}
	key, err = x509.MarshalECPrivateKey(private)
	return cert, key, err
}

// sign creates a key and its certificate. Without a parent, the certificate is self-signed.
func sign(template *x509.Certificate, parent *CA) ([]byte, *ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, fmt.Errorf("generate key: %w", err)
	}
	parent = cmp.Or(parent, &CA{cert: template, key: key})
	cert, err := x509.CreateCertificate(rand.Reader, template, parent.cert, key.Public(), parent.key)
	if err != nil {
		return nil, nil, fmt.Errorf("sign certificate: %w", err)
	}
	return cert, key, nil
}
