package types

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

// Holder names the API key or session that fetched a sandbox's token, and the permission that it needs for the token to stay valid. Only
// servers interpret it. It is empty for root on a server, whose tokens cannot be revoked.
type Holder string

// holderSeparator separates the MAC of a bound token from its holder.
const holderSeparator = "."

// BindToken derives a holder's token from a sandbox's access or traffic token: "MAC.HOLDER". The MAC's key is the token's sum, so that a
// proxy can verify it without a server. It returns token itself if either argument is empty.
func BindToken(token string, h Holder) string {
	if token == "" || h == "" {
		return token
	}
	return SumOf(token).mac(h) + holderSeparator + string(h)
}

// Verify reports whether token is the one that s is the sum of, or was bound to a holder from it. It does not check whether the holder has
// been revoked.
func (s TokenSum) Verify(token string) (Holder, bool) {
	mac, holder, bound := strings.Cut(token, holderSeparator)
	if !bound || s == "" {
		return "", s.Matches(token)
	}
	if holder == "" || !hmac.Equal([]byte(mac), []byte(s.mac(Holder(holder)))) {
		return "", false
	}
	return Holder(holder), true
}

func (s TokenSum) mac(h Holder) string {
	mac := hmac.New(sha256.New, []byte(s))
	_, _ = mac.Write([]byte(h)) // a hash never fails
	return hex.EncodeToString(mac.Sum(nil))
}
