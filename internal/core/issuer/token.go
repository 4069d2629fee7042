package issuer

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Tokens signs identity tokens: JWT-SVIDs, as SPIFFE defines them.
type Tokens struct {
	// URL is the value of the claim iss. OpenID Connect discovery starts there.
	URL string
	// Keys verify the tokens.
	Keys jose.JSONWebKeySet

	trustDomain string
	signer      jose.Signer
}

// Identity is the subject of a token.
type Identity struct {
	Project  types.Project
	Sandbox  types.SandboxID
	Template types.TemplateID
	// Resumes distinguishes the executions of a sandbox.
	Resumes int64
}

// NewTokenKey returns a new signing key, in DER.
func NewTokenKey() ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("generate key: %w", err)
	}
	return x509.MarshalECPrivateKey(key)
}

// NewTokens returns an issuer with the given URL and a key from NewTokenKey.
func NewTokens(issuerURL string, der []byte) (*Tokens, error) {
	u, urlErr := url.Parse(issuerURL)
	private, keyErr := x509.ParseECPrivateKey(der)
	if err := errors.Join(urlErr, keyErr); err != nil {
		return nil, fmt.Errorf("load the issuer of identity tokens: %w", err)
	}
	public, err := private.PublicKey.Bytes()
	if err != nil {
		return nil, err
	}
	key := jose.JSONWebKey{Key: private, KeyID: shortHash(public), Algorithm: string(jose.ES256), Use: "sig"}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, new(jose.SignerOptions).WithType("JWT"))
	if err != nil {
		return nil, err
	}
	return &Tokens{
		URL: strings.TrimSuffix(issuerURL, "/"), Keys: jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key.Public()}},
		trustDomain: strings.ReplaceAll(strings.ToLower(u.Hostname()), ":", "-"), signer: signer,
	}, nil
}

// Sign returns a token that is valid for types.EgressCredentialsTTL.
func (t *Tokens) Sign(id Identity, audience string, now time.Time) (string, error) {
	const leeway = time.Minute // for verifiers whose clock is behind
	execution := ExecutionID(id.Sandbox, id.Resumes)
	return jwt.Signed(t.signer).Claims(map[string]any{
		"iss": t.URL, "sub": fmt.Sprintf("spiffe://%s/%s/%s/%s", t.trustDomain, id.Project, id.Sandbox, execution), "aud": []string{audience},
		"iat": now.Unix(), "nbf": now.Add(-leeway).Unix(), "exp": now.Add(types.EgressCredentialsTTL).Unix(),
		"project_id": id.Project.String(), "sandbox_id": id.Sandbox, "execution_id": execution, "template_id": id.Template,
	}).Serialize()
}

func shortHash(data []byte) string {
	sum := sha256.Sum256(data)
	return hex.EncodeToString(sum[:16])
}
