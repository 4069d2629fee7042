package wire

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"fmt"
	"strings"
)

// ImageCopy returns the name of a build's copy of an image in the bucket: HEX/KEY-ID/BUILD. The ID of the encryption key separates
// clusters that use the same bucket. Without a build, it returns the prefix of all copies with that key.
func ImageCopy(digest string, key []byte, build string) string {
	return fmt.Sprintf("%s/%.8x/%s", strings.TrimPrefix(digest, "sha256:"), sha256.Sum256(key), build)
}

// ParseImageCopy returns the image and the build of a name from ImageCopy.
func ParseImageCopy(name string) (digest, build string) {
	hexed, rest, _ := strings.Cut(name, "/")
	_, build, _ = strings.Cut(rest, "/")
	return "sha256:" + hexed, build
}

// Every node can list the bucket, and a dedicated node could obtain an image by claiming its digest. Once the upgrade to 0.5 is finished,
// names therefore have an alias in place of the digest.

// ImageAlias returns the alias of the image with an encryption key.
func ImageAlias(key []byte) string {
	return fmt.Sprintf("%x", sha256.Sum256(append([]byte("image alias "), key...)))
}

// maskedDigest separates the alias in a copy's name from the masked digest.
const maskedDigest = "/x"

// HiddenImageCopy is ImageCopy without the digest: ALIAS/xHEX/BUILD. HEX is the digest XOR a mask that only servers derive from the alias.
func HiddenImageCopy(digest string, key, mask []byte, build string) string {
	return ImageAlias(key) + maskedDigest + applyMask(strings.TrimPrefix(digest, "sha256:"), mask) + "/" + build
}

// ParseHiddenImageCopy returns the parts of a name from HiddenImageCopy, or false for any other name.
func ParseHiddenImageCopy(name string, maskOf func(alias string) []byte) (digest, build string, ok bool) {
	if !IsHiddenImageCopy(name) {
		return "", "", false
	}
	alias, rest, _ := strings.Cut(name, maskedDigest)
	masked, build, _ := strings.Cut(rest, "/")
	return "sha256:" + applyMask(masked, maskOf(alias)), build, true
}

// IsHiddenImageCopy reports whether a name has the form of HiddenImageCopy.
func IsHiddenImageCopy(name string) bool {
	_, rest, _ := strings.Cut(name, "/")
	return strings.HasPrefix("/"+rest, maskedDigest)
}

func applyMask(hexed string, mask []byte) string {
	raw, _ := hex.DecodeString(hexed) // a malformed digest matches no image
	return hex.EncodeToString(raw[:subtle.XORBytes(raw, raw, mask)])
}
