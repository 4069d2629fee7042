package auth

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"math/big"
	"net/url"
	"regexp"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// memberDomain is the suffix of all member DNS names. It is reserved for private use, so no public CA issues certificates for it.
	memberDomain = "cloister.internal"
	// spiffeScheme is the scheme of the URI that identifies a member (SPIFFE-ID, section 2).
	spiffeScheme = "spiffe"
	// maxRequest limits a certificate request, in bytes. A request with a P-256 key has about 300.
	maxRequest = 4096
	// maxChain limits a member's certificate chain, in bytes. Two certificates have about 1500.
	maxChain = 16 << 10
	// memberBackdate tolerates slow clocks. A host without a time server can be hours behind.
	memberBackdate = 24 * time.Hour
)

var clusterIDForm = regexp.MustCompile(`^[a-z0-9][a-z0-9-]{0,62}$`)

// MemberCA is the CA that all members of a cluster trust: an ECDSA P-256 key that signs their certificates, plus the certificates of any
// other trusted CAs. It is immutable.
type MemberCA struct {
	clusterID string
	cert      *x509.Certificate
	key       crypto.Signer
	// trusted is the PEM bundle, starting with this CA's own certificate.
	trusted []byte
}

// NewMemberCA creates a CA for the cluster. Its certificate is valid for 10 years and only for member names. Errors: ErrInvalid for a
// malformed cluster ID.
func NewMemberCA(clusterID string) (*MemberCA, error) {
	if !clusterIDForm.MatchString(clusterID) {
		return nil, errdefs.Invalidf("cluster id %.80q: expected 1 to 63 characters of a-z, 0-9 and -", clusterID)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate CA key: %w", err)
	}
	template, err := newTemplate(pkix.Name{Organization: []string{"Cloister"}, CommonName: "cluster " + clusterID[:min(len(clusterID), 40)]}, caLifetime)
	if err != nil {
		return nil, err
	}
	template.IsCA, template.BasicConstraintsValid, template.MaxPathLenZero = true, true, true
	template.KeyUsage = x509.KeyUsageCertSign
	template.URIs = []*url.URL{{Scheme: spiffeScheme, Host: clusterID}}
	template.PermittedDNSDomainsCritical, template.PermittedDNSDomains = true, []string{memberDomain}
	template.PermittedURIDomains = []string{clusterID}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, fmt.Errorf("sign CA certificate: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("parse CA certificate: %w", err)
	}
	return &MemberCA{clusterID: clusterID, cert: cert, key: key, trusted: encodeCert(der)}, nil
}

// LoadMemberCA parses the output of CertPEM and KeyPEM. Errors: ErrInvalid.
func LoadMemberCA(certPEM, keyPEM []byte) (*MemberCA, error) {
	certs, err := parseCerts(certPEM)
	if err != nil {
		return nil, fmt.Errorf("cluster CA certificates: %w", err)
	}
	key, err := parseKey(keyPEM)
	if err != nil {
		return nil, fmt.Errorf("cluster CA key: %w", err)
	}
	cert := certs[0]
	public, ok := key.Public().(*ecdsa.PublicKey)
	if !ok || !public.Equal(cert.PublicKey) {
		return nil, errdefs.Invalidf("cluster CA: the key does not match the certificate")
	}
	for _, c := range certs {
		if !c.IsCA || len(c.URIs) != 1 || c.URIs[0].Host != cert.URIs[0].Host || !clusterIDForm.MatchString(c.URIs[0].Host) {
			return nil, errdefs.Invalidf("cluster CA: a certificate in the bundle is not a CA of this cluster")
		}
	}
	return &MemberCA{clusterID: cert.URIs[0].Host, cert: cert, key: key, trusted: bytes.Clone(certPEM)}, nil
}

// ClusterID returns the ID of the CA's cluster.
func (a *MemberCA) ClusterID() string { return a.clusterID }

// CertPEM returns all certificates that members trust, starting with the CA's own.
func (a *MemberCA) CertPEM() []byte { return bytes.Clone(a.trusted) }

// KeyPEM returns the CA's private key. Anyone who has it can impersonate any member.
func (a *MemberCA) KeyPEM() ([]byte, error) { return encodeKey(a.key) }

// Fingerprint returns the hex SHA-256 of the CA's public key. Join tokens contain it.
func (a *MemberCA) Fingerprint() string { return fingerprint(a.cert.RawSubjectPublicKeyInfo) }

// Trusting returns a copy of the CA that also trusts the certificates of other. CA rotation has three steps: the old CA trusts the new one,
// the new CA trusts the old one, and the new CA stands alone. Each step waits until every member has renewed its certificate. Errors:
// ErrInvalid if other belongs to another cluster.
func (a *MemberCA) Trusting(other *MemberCA) (*MemberCA, error) {
	if other.clusterID != a.clusterID {
		return nil, errdefs.Invalidf("cannot trust a CA of cluster %s in cluster %s", other.clusterID, a.clusterID)
	}
	next := *a
	certs, err := parseCerts(other.trusted)
	if err != nil {
		return nil, err
	}
	for _, c := range certs {
		if one := encodeCert(c.Raw); !bytes.Contains(next.trusted, one) {
			next.trusted = append(bytes.Clone(next.trusted), one...)
		}
	}
	return &next, nil
}

// Sign issues a certificate to the member for the key of a PKCS #10 request. It returns the chain, including the CA certificate, and the
// expiry time. It ignores everything in the request except the key. Errors: ErrInvalid.
func (a *MemberCA) Sign(request []byte, m types.Member, lifetime time.Duration) (chain []byte, expires time.Time, err error) {
	return a.sign(request, m, lifetime, types.Term{})
}

func (a *MemberCA) sign(request []byte, m types.Member, lifetime time.Duration, term types.Term) (chain []byte, expires time.Time, err error) {
	public, err := requestKey(request)
	if err != nil {
		return nil, time.Time{}, err
	}
	if err := types.CheckMember(m); err != nil {
		return nil, time.Time{}, err
	}
	if lifetime <= 0 {
		return nil, time.Time{}, errdefs.Invalidf("certificate lifetime %s: must be positive", lifetime)
	}
	leaf, err := newTemplate(pkix.Name{Organization: []string{"Cloister"}, CommonName: m.String()}, lifetime)
	if err != nil {
		return nil, time.Time{}, err
	}
	if leaf.NotAfter.After(a.cert.NotAfter) {
		leaf.NotAfter = a.cert.NotAfter
	}
	if term != (types.Term{}) {
		leaf.Subject.OrganizationalUnit = []string{termUnit + term.String()}
	}
	leaf.KeyUsage = x509.KeyUsageDigitalSignature
	leaf.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	leaf.BasicConstraintsValid = true
	leaf.URIs = []*url.URL{{Scheme: spiffeScheme, Host: a.clusterID, Path: "/" + m.String()}}
	leaf.DNSNames = []string{roleName(m.Role), m.ID + "." + roleName(m.Role)}
	der, err := x509.CreateCertificate(rand.Reader, leaf, a.cert, public, a.key)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("sign certificate of %s: %w", m, err)
	}
	return append(encodeCert(der), encodeCert(a.cert.Raw)...), leaf.NotAfter, nil
}

// ReadPast verifies a member's last certificate, which may have expired, and a PKCS #10 request signed with the same key. Together they
// authenticate the member; the caller must check that it has not been removed. Errors: ErrInvalid, and ErrDenied if this CA did not issue
// the certificate, the keys differ, or the certificate expired more than grace ago.
func (a *MemberCA) ReadPast(certPEM, request []byte, grace time.Duration, now time.Time) (types.PastCertificate, error) {
	if len(certPEM) > maxChain {
		return types.PastCertificate{}, errdefs.Invalidf("a certificate of %d bytes: expected at most %d", len(certPEM), maxChain)
	}
	key, err := requestKey(request)
	if err != nil {
		return types.PastCertificate{}, err
	}
	certs, err := parseCerts(certPEM)
	if err != nil {
		return types.PastCertificate{}, err
	}
	trusted, err := parseCerts(a.trusted)
	if err != nil {
		return types.PastCertificate{}, err
	}
	leaf, roots := certs[0], x509.NewCertPool()
	for _, c := range trusted {
		roots.AddCert(c)
	}
	opts := x509.VerifyOptions{Roots: roots, CurrentTime: leaf.NotAfter, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if _, err := leaf.Verify(opts); err != nil || leaf.IsCA {
		return types.PastCertificate{}, errdefs.Deniedf("the certificate was not issued to a member of this cluster: %v", err)
	}
	cluster, m, err := memberOf(leaf)
	if err != nil {
		return types.PastCertificate{}, err
	}
	if own, ok := leaf.PublicKey.(*ecdsa.PublicKey); cluster != a.clusterID || !ok || !own.Equal(key) {
		return types.PastCertificate{}, errdefs.Deniedf("the request is not signed with the key of the certificate of %s", m)
	}
	if ago := now.Sub(leaf.NotAfter); ago > grace {
		return types.PastCertificate{}, errdefs.Deniedf("the certificate of %s expired %s ago, and the limit is %s: join again with a new token", m, ago.Round(time.Second), grace)
	}
	return types.PastCertificate{Member: m, Serial: SerialText(leaf.SerialNumber), IssuedAt: leaf.NotBefore.Add(memberBackdate), ExpiresAt: leaf.NotAfter}, nil
}

// requestKey verifies the signature of a certificate request and returns its public key.
func requestKey(request []byte) (*ecdsa.PublicKey, error) {
	if len(request) == 0 || len(request) > maxRequest {
		return nil, errdefs.Invalidf("certificate request of %d bytes: expected 1 to %d", len(request), maxRequest)
	}
	csr, err := x509.ParseCertificateRequest(request)
	if err != nil {
		return nil, errdefs.Invalidf("certificate request: %v", err)
	}
	if err := csr.CheckSignature(); err != nil {
		return nil, errdefs.Invalidf("certificate request: invalid signature: %v", err)
	}
	key, ok := csr.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, errdefs.Invalidf("certificate request: key type %s: expected ECDSA with P-256", csr.PublicKeyAlgorithm)
	}
	return key, nil
}

// newTemplate returns the fields common to member and CA certificates. X.509 stores times in whole seconds.
func newTemplate(name pkix.Name, lifetime time.Duration) (*x509.Certificate, error) {
	serial, err := newSerial()
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC().Truncate(time.Second)
	return &x509.Certificate{SerialNumber: serial, Subject: name, NotBefore: now.Add(-memberBackdate), NotAfter: now.Add(lifetime)}, nil
}

// roleName returns the DNS name that all members of a role share.
func roleName(r types.Role) string { return string(r) + "." + memberDomain }

// serverName returns the DNS name of the expected member, or that of its role if the ID is empty.
func serverName(expect types.Member) string {
	if expect.ID == "" {
		return roleName(expect.Role)
	}
	return expect.ID + "." + roleName(expect.Role)
}

func fingerprint(publicKey []byte) string {
	sum := sha256.Sum256(publicKey)
	return hex.EncodeToString(sum[:])
}

// SerialText formats a certificate's serial number as lower-case hex.
func SerialText(serial *big.Int) string { return serial.Text(16) }

// parseCerts parses one or more PEM certificates.
func parseCerts(text []byte) ([]*x509.Certificate, error) {
	var out []*x509.Certificate
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		if block.Type != certBlock {
			return nil, errdefs.Invalidf("PEM block of type %.40q: expected %s", block.Type, certBlock)
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, errdefs.Invalidf("parse certificate: %v", err)
		}
		out = append(out, cert)
	}
	if len(out) == 0 {
		return nil, errdefs.Invalidf("expected a PEM block of type %s", certBlock)
	}
	return out, nil
}
