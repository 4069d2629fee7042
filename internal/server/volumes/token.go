package volumes

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TokenClaims are the authenticated contents of a volume token.
type TokenClaims struct {
	// Epoch must equal the volume's TokenEpoch.
	Epoch int64
	// KeyID is the API key or session that fetched the token. It is empty in tokens of version 0.2, whose epoch is 0.
	KeyID string
}

// Token returns the token with which a key or session accesses the files of a volume, in the form EPOCH.KEY.MAC. Tokens are not stored.
func (s *Manager) Token(v *types.Volume, keyID string) string {
	claims := strconv.FormatInt(v.TokenEpoch, 10) + "." + keyID
	return claims + "." + s.sign("volume-token:"+string(v.ID)+":"+claims)
}

// VerifyToken returns the claims of a token that was issued for the volume. The caller checks that the epoch and the key are still valid.
func (s *Manager) VerifyToken(id types.VolumeID, token string) (TokenClaims, bool) {
	if len(s.cfg.Secret) == 0 || !id.Valid() {
		return TokenClaims{}, false
	}
	before, after, ok := strings.CutLast(token, ".")
	if !ok { // version 0.2
		return TokenClaims{}, hmac.Equal([]byte(token), []byte(s.sign("volume:"+string(id))))
	}
	claims, mac := before, after
	if !hmac.Equal([]byte(mac), []byte(s.sign("volume-token:"+string(id)+":"+claims))) {
		return TokenClaims{}, false
	}
	epoch, keyID, _ := strings.Cut(claims, ".")
	n, err := strconv.ParseInt(epoch, 10, 64)
	return TokenClaims{Epoch: n, KeyID: keyID}, err == nil && keyID != ""
}

func (s *Manager) sign(message string) string {
	mac := hmac.New(sha256.New, s.cfg.Secret)
	_, _ = mac.Write([]byte(message)) // a hash never fails
	return hex.EncodeToString(mac.Sum(nil))
}

// RotateToken invalidates all tokens of a volume, including those of version 0.2. Errors: ErrNotFound.
func (s *Manager) RotateToken(ctx context.Context, ref string) (Volume, error) {
	v, err := s.GetRecord(ctx, ref)
	if err != nil {
		return Volume{}, err
	}
	if v, err = s.cfg.Records.UpdateVolume(ctx, v, func(v *types.Volume) error { v.TokenEpoch++; return nil }); err != nil {
		return Volume{}, err
	}
	return s.withStatus(types.ScopeOf(ctx), v, s.users()[v.ID]), nil
}
