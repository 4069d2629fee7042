// Package urlpath encodes the path of a request that is forwarded.
package urlpath

import (
	"net/url"
	"strings"
)

// Escaped returns the encoded path of a parsed URL with all of the client's escapes. URL.EscapedPath instead decodes escapes such as %2F
// if the path also has a character such as '|', which browsers send unescaped.
func Escaped(u *url.URL) string {
	if u.RawPath == "" {
		return u.EscapedPath()
	}
	parts := strings.Split(u.RawPath, "%")
	for i, part := range parts {
		parts[i] = (&url.URL{Path: part, RawPath: part}).EscapedPath()
	}
	return strings.Join(parts, "%")
}
