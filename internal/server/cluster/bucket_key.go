package cluster

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"strings"

	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// CopyKeys returns the bucket encryption keys for checkpoint IDs and image digests. It skips empty names.
func (c *Cluster) CopyKeys(names ...string) map[string][]byte {
	if c.copySecret == nil {
		return nil
	}
	out := make(map[string][]byte, len(names))
	for _, name := range names {
		if name != "" {
			mac := hmac.New(sha256.New, c.copySecret)
			_, _ = mac.Write([]byte(name)) // a hash never fails
			out[name] = mac.Sum(nil)
		}
	}
	return out
}

// ImageCopy returns the name for a build's new copy of an image in the bucket.
func (c *Cluster) ImageCopy(digest, build string) string {
	key := c.CopyKeys(digest)[digest]
	return wire.HiddenImageCopy(digest, key, c.digestMask(wire.ImageAlias(key)), build)
}

// ParseImageCopy returns the image and the build of a copy in the bucket, or false if it belongs to another cluster.
func (c *Cluster) ParseImageCopy(name string) (digest, build string, ours bool) {
	if digest, build, hidden := wire.ParseHiddenImageCopy(name, c.digestMask); hidden {
		return digest, build, strings.HasPrefix(name, wire.ImageAlias(c.CopyKeys(digest)[digest]))
	}
	digest, build = wire.ParseImageCopy(name)
	return digest, build, name == wire.ImageCopy(digest, c.CopyKeys(digest)[digest], build)
}

// digestMask uses another hash than CopyKeys, whose results nodes receive.
func (c *Cluster) digestMask(alias string) []byte {
	mac := hmac.New(sha512.New512_256, c.copySecret)
	_, _ = mac.Write([]byte(alias)) // a hash never fails
	return mac.Sum(nil)
}
