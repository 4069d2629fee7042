package auth

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	tokenVersion     = "v1"
	tokenParts       = 4
	tokenIDBytes     = 6
	tokenSecretBytes = 20
	fingerprintBytes = 32
)

// JoinToken authorizes a host to join the cluster, and lets the host authenticate the cluster.
type JoinToken struct {
	// ID identifies the token in lists. It has 12 hex characters.
	ID string
	// Fingerprint identifies the CA that must have issued the server's certificate.
	Fingerprint string
	// Text is the token itself, v1.FINGERPRINT.ID.SECRET. It is shown once and never stored.
	Text string
	// Hash is the stored hash of the secret.
	Hash string
}

// String hides the secret from logs and errors.
func (t JoinToken) String() string { return t.ID }

// GoString hides the secret from %#v.
func (t JoinToken) GoString() string { return t.ID }

// NewJoinToken returns a new token for the CA with the given fingerprint. Its secret has 160 random bits.
func NewJoinToken(fingerprint string) (JoinToken, error) {
	var raw [tokenIDBytes + tokenSecretBytes]byte
	if _, err := rand.Read(raw[:]); err != nil {
		return JoinToken{}, fmt.Errorf("generate join token: %w", err)
	}
	id, secret := hex.EncodeToString(raw[:tokenIDBytes]), hex.EncodeToString(raw[tokenIDBytes:])
	return ParseJoinToken(strings.Join([]string{tokenVersion, fingerprint, id, secret}, "."))
}

// ParseJoinToken parses a token, ignoring surrounding white space. Errors are ErrInvalid and never contain the secret.
func ParseJoinToken(text string) (JoinToken, error) {
	text = strings.Join(strings.Fields(text), "") // a terminal or a mail may have wrapped it
	parts := strings.Split(text, ".")
	switch {
	case text == "":
		return JoinToken{}, errdefs.Invalidf("join token is empty: run `cloister token create` on a server to create one")
	case strings.HasPrefix(text, keyPrefix):
		return JoinToken{}, errdefs.Invalidf("join token: this is an API key; run `cloister token create` on a server to create a join token")
	case parts[0] != tokenVersion:
		return JoinToken{}, errdefs.Invalidf("join token starts with %.8q: expected %s., as in v1.FINGERPRINT.ID.SECRET", parts[0], tokenVersion)
	case len(parts) != tokenParts:
		return JoinToken{}, errdefs.Invalidf("join token has %d parts between dots: expected %d, as in v1.FINGERPRINT.ID.SECRET; check that it was copied completely", len(parts), tokenParts)
	}
	for i, part := range []struct {
		name  string
		bytes int
	}{{"fingerprint", fingerprintBytes}, {"id", tokenIDBytes}, {"secret", tokenSecretBytes}} {
		if got := parts[i+1]; !isHex(got) || len(got) != 2*part.bytes {
			return JoinToken{}, errdefs.Invalidf("join token: its %s has %d characters: expected %d of 0-9 and a-f; check that it was copied completely",
				part.name, len(got), 2*part.bytes)
		}
	}
	return JoinToken{ID: parts[2], Fingerprint: parts[1], Text: text, Hash: Hash(parts[3])}, nil
}

func isHex(s string) bool { return strings.Trim(s, "0123456789abcdef") == "" }

// MintToken returns the text of a new join token for this cluster.
func (a *MemberCA) MintToken() (string, error) {
	t, err := NewJoinToken(a.Fingerprint())
	return t.Text, err
}

// ReadToken returns the ID of a join token and the hash of its secret. It does not check that the token is valid. Errors: ErrInvalid for a
// malformed token, ErrDenied for a token of another cluster.
func (a *MemberCA) ReadToken(text string) (id, hash string, err error) {
	t, err := ParseJoinToken(text)
	if err != nil {
		return "", "", err
	}
	certs, err := parseCerts(a.trusted)
	if err != nil {
		return "", "", err
	}
	for _, c := range certs {
		if fingerprint(c.RawSubjectPublicKeyInfo) == t.Fingerprint {
			return t.ID, t.Hash, nil
		}
	}
	return "", "", errdefs.Deniedf("join token %s belongs to another cluster: its CA fingerprint starts with %.8s, but this cluster's starts with %.8s",
		t.ID, t.Fingerprint, a.Fingerprint())
}

// PinnedTLS returns the TLS configuration of a client that has only a join token. It accepts only a server whose certificate was issued by
// the CA with the given fingerprint. The server must send that CA in its chain.
func PinnedTLS(fingerprint string) *tls.Config {
	name := roleName(types.RoleServer)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: name, SessionTicketsDisabled: true,
		InsecureSkipVerify: true, //nolint:gosec // verified below: only the root's key is known
		VerifyConnection:   func(state tls.ConnectionState) error { return verifyPinned(state.PeerCertificates, fingerprint, name) },
	}
}

func verifyPinned(chain []*x509.Certificate, pinned, name string) error {
	if len(chain) == 0 {
		return errdefs.Deniedf("the server sent no certificate")
	}
	roots := x509.NewCertPool()
	found := false
	for _, c := range chain[1:] {
		if c.IsCA && fingerprint(c.RawSubjectPublicKeyInfo) == pinned {
			roots.AddCert(c)
			found = true
		}
	}
	if !found {
		return errdefs.Deniedf("the server at this address does not belong to the join token's cluster: none of its certificates "+
			"has the CA key %.8s…; check the address, and that no proxy intercepts TLS", pinned)
	}
	now := time.Now()
	_, err := chain[0].Verify(x509.VerifyOptions{DNSName: name, Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}})
	if bad, ok := errors.AsType[x509.CertificateInvalidError](err); ok && bad.Reason == x509.Expired {
		return errdefs.Deniedf("this host's clock shows %s, but the server's certificate is valid from %s to %s: correct the clock on this host or on the server",
			now.UTC().Format(time.DateTime), chain[0].NotBefore.UTC().Format(time.DateTime), chain[0].NotAfter.UTC().Format(time.DateTime))
	}
	if err != nil {
		return fmt.Errorf("%w: the certificate belongs to the right cluster but is not a valid server certificate: %w", errdefs.ErrDenied, err)
	}
	return nil
}
