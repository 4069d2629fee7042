package wire

import (
	"crypto/sha256"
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
