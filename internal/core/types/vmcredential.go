package types

import (
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// VMCredential grants access to only the console and SSH of one VM until it expires.
type VMCredential struct {
	// Name is unique within the VM.
	Name string `json:"name"`
	// Hash is the lower-case hex SHA-256 of the secret. The secret is not stored.
	Hash      string    `json:"hash"`
	CreatedAt time.Time `json:"created_at"`
	ExpiresAt time.Time `json:"expires_at"`
	// CreatedBy is the ID of the key that created it; empty for root on the server.
	CreatedBy string `json:"created_by,omitempty"`
	// IssuedBy is nil in records of version 0.2.
	IssuedBy *Issuer `json:"issued_by,omitempty"`
}

// vmCredentialForm has no slash and no leading dot, because the name is a segment of a URL path.
const vmCredentialForm pattern = `^[\pL\pN][^/\p{Cc}\x{FFFD}]{0,62}$` //nolint:gosec // a name pattern, not a secret

// CheckVMCredentialName validates the name of a credential. Errors: ErrInvalid.
func CheckVMCredentialName(name string) error {
	if !vmCredentialForm.MatchString(name) {
		return errdefs.Invalidf("name %.80q: expected 1 to 63 characters without a slash, the first a letter or a digit, such as Ada King", name)
	}
	return nil
}
