package auth

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// identityFile contains the whole identity, so one rename replaces it atomically.
const identityFile = "identity.json"

// A member renews its certificate at a random point between these fractions of its lifetime.
const (
	renewFrom = 0.50
	renewTo   = 0.67
)

// Grant is a server's response to a member's certificate request.
type Grant struct {
	// CertPEM is the member's certificate followed by that of the issuing CA.
	CertPEM []byte
	// AuthorityPEM is the CA bundle that the member trusts from now on.
	AuthorityPEM []byte
	// Servers are the HOST:PORT of every server.
	Servers []string
}

// Request is a certificate signing request and its private key.
type Request struct {
	// DER is a PKCS #10 request.
	DER []byte
	key crypto.Signer
}

// Identity is a host's cluster identity, with its key and certificate. It is safe for concurrent use once Denied is set.
type Identity struct {
	// Denied, if set, reports whether a member with a valid certificate has been revoked. It is called in every handshake and must not
	// perform I/O.
	Denied func(m types.Member, serial string) bool

	dir    string
	member types.Member
	// term is the term in the certificates that Reissue creates. It is zero except for a leader.
	term types.Term

	mu    sync.RWMutex
	state identityState
}

// identityState is the parsed form of an identity. cert is nil until the host has joined.
type identityState struct {
	key    crypto.Signer
	cert   *tls.Certificate
	pool   *x509.CertPool
	stored storedIdentity
}

// storedIdentity is the content of identityFile.
type storedIdentity struct {
	Role      types.Role `json:"role"`
	ID        string     `json:"id"`
	KeyPEM    string     `json:"key"`
	CertPEM   string     `json:"certificate,omitempty"`
	Authority string     `json:"authority,omitempty"`
	Servers   []string   `json:"servers,omitempty"`
	// ReceivedAt is when the certificate arrived, by this host's clock.
	ReceivedAt time.Time `json:"received_at,omitzero"`
}

// NewIdentity generates a key for a member that is about to join. It stores the key in dir, so that an interrupted join resumes with the
// same key. With an empty dir the identity exists only in memory. Errors: ErrConflict if dir already has an identity.
func NewIdentity(dir string, m types.Member) (*Identity, error) {
	if err := types.CheckMember(m); err != nil {
		return nil, err
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key for %s: %w", m, err)
	}
	text, err := encodeKey(key)
	if err != nil {
		return nil, err
	}
	i := &Identity{dir: dir, member: m, state: identityState{key: key, stored: storedIdentity{Role: m.Role, ID: m.ID, KeyPEM: string(text)}}}
	if dir == "" {
		return i, nil
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create identity directory: %w", err)
	}
	if _, err := os.Lstat(filepath.Join(dir, identityFile)); !errors.Is(err, os.ErrNotExist) {
		return nil, errors.Join(errdefs.Conflictf("%s already has an identity", dir), err)
	}
	return i, i.write(i.state.stored)
}

// OpenIdentity reads the identity in dir. Errors: ErrNotFound if there is none, ErrInvalid if it is damaged.
func OpenIdentity(dir string) (*Identity, error) {
	path := filepath.Join(dir, identityFile)
	text, err := os.ReadFile(path) //nolint:gosec // the path is the operator's data directory
	if errors.Is(err, os.ErrNotExist) {
		return nil, errdefs.NotFoundf("%s has no identity: this host has not joined a cluster", dir)
	}
	if err != nil {
		return nil, fmt.Errorf("read identity: %w", err)
	}
	var k storedIdentity
	if err := json.Unmarshal(text, &k); err != nil {
		return nil, errdefs.Invalidf("identity %s is damaged: %v; leave and join again", path, err)
	}
	i := &Identity{dir: dir, member: types.Member{Role: k.Role, ID: k.ID}}
	if err := types.CheckMember(i.member); err != nil {
		return nil, fmt.Errorf("identity %s: %w", path, err)
	}
	if i.state, err = parseIdentity(k, i.member); err != nil {
		return nil, fmt.Errorf("identity %s: %w", path, err)
	}
	return i, nil
}

// parseIdentity parses and validates a stored identity.
func parseIdentity(k storedIdentity, m types.Member) (identityState, error) {
	key, err := parseKey([]byte(k.KeyPEM))
	if err != nil {
		return identityState{}, err
	}
	h := identityState{key: key, stored: k}
	if k.CertPEM == "" {
		return h, nil
	}
	pair, err := tls.X509KeyPair([]byte(k.CertPEM), []byte(k.KeyPEM))
	if err != nil {
		return identityState{}, errdefs.Invalidf("certificate of %s: %v", m, err)
	}
	roots, err := parseCerts([]byte(k.Authority))
	if err != nil {
		return identityState{}, fmt.Errorf("CA of %s: %w", m, err)
	}
	h.cert, h.pool = &pair, x509.NewCertPool()
	for _, c := range roots {
		h.pool.AddCert(c)
	}
	if _, got, err := memberOf(pair.Leaf); err != nil || got != m {
		return identityState{}, errors.Join(errdefs.Invalidf("the certificate is for %s, not for %s", got, m), err)
	}
	return h, nil
}

// Issue creates an in-memory identity signed directly by the CA. A server uses it for its own identity.
func (a *MemberCA) Issue(m types.Member, lifetime time.Duration, servers []string) (*Identity, error) {
	i, err := NewIdentity("", m)
	if err != nil {
		return nil, err
	}
	return i, a.Reissue(i, lifetime, servers)
}

// Reissue gives an identity a new key and certificate.
func (a *MemberCA) Reissue(i *Identity, lifetime time.Duration, servers []string) error {
	r, err := i.NewRequest()
	if err != nil {
		return err
	}
	chain, _, err := a.sign(r.DER, i.member, lifetime, i.term)
	if err != nil {
		return err
	}
	return i.Save(r, Grant{CertPEM: chain, AuthorityPEM: a.trusted, Servers: servers})
}

// NewRequest returns a certificate request. It uses the stored key until the host has joined, and a new key afterwards.
func (i *Identity) NewRequest() (Request, error) {
	i.mu.RLock()
	key, joined := i.state.key, i.state.cert != nil
	i.mu.RUnlock()
	if joined {
		fresh, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
		if err != nil {
			return Request{}, fmt.Errorf("generate key for %s: %w", i.member, err)
		}
		key = fresh
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		return Request{}, fmt.Errorf("create certificate request for %s: %w", i.member, err)
	}
	return Request{DER: der, key: key}, nil
}

// ReadmitRequest returns the member's last certificate and a request signed with its key, to replace an expired certificate. Errors:
// ErrConflict if the host has not joined.
func (i *Identity) ReadmitRequest() (certPEM []byte, r Request, err error) {
	h := i.current()
	if h.cert == nil {
		return nil, Request{}, errdefs.Conflictf("%s has no certificate yet: join first", i.member)
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, h.key)
	if err != nil {
		return nil, Request{}, fmt.Errorf("create certificate request for %s: %w", i.member, err)
	}
	return []byte(h.stored.CertPEM), Request{DER: der, key: h.key}, nil
}

// Save atomically stores the server's response to r and uses it from the next handshake on. Errors: ErrInvalid if the certificate is for
// another member or key, or was not issued by the accompanying CA.
func (i *Identity) Save(r Request, g Grant) error {
	keyPEM, err := encodeKey(r.key)
	if err != nil {
		return err
	}
	k := storedIdentity{
		Role: i.member.Role, ID: i.member.ID, KeyPEM: string(keyPEM), CertPEM: string(g.CertPEM), Authority: string(g.AuthorityPEM),
		Servers: slices.Clone(g.Servers), ReceivedAt: time.Now().UTC(),
	}
	h, err := parseIdentity(k, i.member)
	if err != nil {
		return err
	}
	if h.cert == nil {
		return errdefs.Invalidf("the server returned no certificate for %s", i.member)
	}
	// Verify at the leaf's expiry time. With a slow clock, the CA may not be valid yet at the current time.
	opts := x509.VerifyOptions{Roots: h.pool, CurrentTime: h.cert.Leaf.NotAfter, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	if _, err := h.cert.Leaf.Verify(opts); err != nil {
		return errdefs.Invalidf("certificate of %s: %v", i.member, err)
	}
	i.mu.Lock()
	defer i.mu.Unlock() // held across the rare write, so memory and disk stay consistent
	if err := i.write(k); err != nil {
		return err
	}
	i.state = h
	return nil
}

// write replaces the identity file.
func (i *Identity) write(k storedIdentity) error {
	if i.dir == "" {
		return nil
	}
	text, err := json.MarshalIndent(k, "", "  ")
	if err != nil {
		return fmt.Errorf("encode identity: %w", err)
	}
	if err := durable.Write(filepath.Join(i.dir, identityFile), append(text, '\n'), secretMode); err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return nil
}

// Remove deletes the identity in dir after a host has left the cluster. A missing identity is not an error.
func Remove(dir string) error {
	err := os.Remove(filepath.Join(dir, identityFile))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove identity: %w", err)
	}
	return nil
}

func (i *Identity) current() identityState {
	i.mu.RLock()
	defer i.mu.RUnlock()
	return i.state
}

// Member returns the host's role and ID.
func (i *Identity) Member() types.Member { return i.member }

// Joined reports whether the host has a certificate, even an expired one.
func (i *Identity) Joined() bool { return i.current().cert != nil }

// ClusterID returns the cluster's ID, or "" if the host has not joined.
func (i *Identity) ClusterID() string {
	h := i.current()
	if h.cert == nil {
		return ""
	}
	return h.cert.Leaf.URIs[0].Host
}

// Servers returns the HOST:PORT of every server that was known when the certificate was issued.
func (i *Identity) Servers() []string { return slices.Clone(i.current().stored.Servers) }

// AuthorityPEM returns the CA bundle that the member last received.
func (i *Identity) AuthorityPEM() []byte { return []byte(i.current().stored.Authority) }

// Expires returns the certificate's expiry time, or the zero time if the host has not joined.
func (i *Identity) Expires() time.Time {
	h := i.current()
	if h.cert == nil {
		return time.Time{}
	}
	return h.cert.Leaf.NotAfter
}

// Serial returns the certificate's serial number in the form that Denied receives, or "" if the host has not joined.
func (i *Identity) Serial() string {
	h := i.current()
	if h.cert == nil {
		return ""
	}
	return SerialText(h.cert.Leaf.SerialNumber)
}

// RenewAt returns when to renew the certificate: after 50 to 67% of its lifetime, measured on this host's clock from its arrival. random,
// in [0, 1), selects the point in that range. The result is never before now.
func (i *Identity) RenewAt(now time.Time, random float64) time.Time {
	h := i.current()
	if h.cert == nil {
		return now
	}
	lifetime := h.cert.Leaf.NotAfter.Sub(h.cert.Leaf.NotBefore.Add(memberBackdate))
	at := h.stored.ReceivedAt.Add(time.Duration(float64(lifetime) * (renewFrom + (renewTo-renewFrom)*random)))
	if at.Before(now) {
		return now
	}
	return at
}
