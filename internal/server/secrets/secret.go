package secrets

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// KeyHosts is the metadata key that binds a secret to hosts. Its value is a comma-separated list of host patterns.
const KeyHosts = "cloister.dev/hosts"

// E2B's ID prefix and limits.
const (
	idPrefix           = "sec_"
	maxName            = 128
	maxValue           = 64 << 10
	maxMetadataEntries = 32
	maxMetadataKey     = 128
	maxMetadataValue   = 1024
	maxMetadataBytes   = 8192
)

// Secret describes a secret, without its value. Callers must not modify Metadata.
type Secret struct {
	ID      string        `json:"id"`
	Project types.Project `json:"project"`
	Name    string        `json:"name"`
	// Version starts at 1, and increases with each new value.
	Version   int64             `json:"version"`
	Metadata  map[string]string `json:"metadata,omitempty"`
	CreatedAt time.Time         `json:"created_at"`
	UpdatedAt time.Time         `json:"updated_at"`
}

// record is the stored form of a secret. Earlier values are not retained.
type record struct {
	Secret
	Value string `json:"value"`
}

// ParseName returns the canonical form of a secret's name. Errors: ErrInvalid.
func ParseName(text string) (string, error) {
	const allowed = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_-"
	name := strings.ToLower(text)
	if text == "" || len(text) > maxName || strings.Trim(text, allowed) != "" || strings.HasPrefix(name, idPrefix) {
		return "", errdefs.Invalidf("secret name %.140q: expected 1 to %d letters, digits, '_' and '-', not starting with %s", text, maxName, idPrefix)
	}
	return name, nil
}

// trimValue removes what files and editors add to a value: a byte order mark, and white space at both ends.
func trimValue(value string) string {
	return strings.Trim(strings.TrimPrefix(value, "\ufeff"), " \t\r\n")
}

func (r *record) check() error {
	if r.Value == "" || len(r.Value) > maxValue {
		return errdefs.Invalidf("secret value of %d bytes: must be 1 to %d", len(r.Value), maxValue)
	}
	size := 0
	for key, value := range r.Metadata {
		if key == "" || len(key) > maxMetadataKey || len(value) > maxMetadataValue {
			return errdefs.Invalidf("metadata %.40q: a key must have 1 to %d bytes, and a value at most %d", key, maxMetadataKey, maxMetadataValue)
		}
		if !slices.Contains(reservedKeys(), key) && strings.HasPrefix(strings.ToLower(strings.TrimSpace(key)), "cloister.dev") {
			return errdefs.Invalidf("unknown metadata key %q: did you mean %s?", key, KeyHosts)
		}
		size += len(key) + len(value)
	}
	if len(r.Metadata) > maxMetadataEntries || size > maxMetadataBytes {
		return errdefs.Invalidf("%d metadata entries with %d bytes: the limits are %d entries and %d bytes", len(r.Metadata), size, maxMetadataEntries, maxMetadataBytes)
	}
	_, err := r.hosts()
	return cmp.Or(err, r.checkLogin())
}

// hosts returns the canonical patterns of the hosts that may receive the secret.
func (r *record) hosts() ([]string, error) {
	list, bound := r.Metadata[KeyHosts]
	if !bound {
		return []string{"*"}, nil
	}
	var out []string
	for entry := range strings.SplitSeq(list, ",") {
		pattern, ok := types.ParseHostPattern(strings.TrimSpace(entry))
		if !ok {
			return nil, errdefs.Invalidf("metadata %s has the entry %.80q: expected host names, such as api.example.org,*.example.net", KeyHosts, entry)
		}
		out = append(out, pattern)
	}
	return out, nil
}
