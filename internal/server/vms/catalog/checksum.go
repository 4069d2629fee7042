package catalog

import (
	"bytes"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/hex"
	"hash"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Verifier hashes what is written to it, for comparison with a published checksum.
type Verifier struct {
	hash.Hash

	want []byte
}

// NewVerifier finds a file's SHA-256 or SHA-512 checksum in a list. It accepts the lines "HEX  FILE", "HEX *FILE" and "SHA256 (FILE) = HEX".
// Errors: ErrInvalid.
func NewVerifier(list, file string) (*Verifier, error) {
	for line := range strings.Lines(list) {
		digits, name, _ := strings.Cut(strings.TrimSpace(line), " ")
		if digits == "SHA256" || digits == "SHA512" {
			name, digits, _ = strings.Cut(strings.TrimPrefix(name, "("), ") = ")
		}
		want, err := hex.DecodeString(digits)
		switch {
		case err != nil || strings.TrimPrefix(strings.TrimLeft(name, " *"), "./") != file:
		case len(want) == sha256.Size:
			return &Verifier{sha256.New(), want}, nil
		case len(want) == sha512.Size:
			return &Verifier{sha512.New(), want}, nil
		}
	}
	return nil, errdefs.Invalidf("the list of checksums has no SHA-256 or SHA-512 entry for %.200q", file)
}

// Check compares the checksums. Errors: ErrInvalid.
func (v *Verifier) Check() error {
	if got := v.Sum(nil); !bytes.Equal(got, v.want) {
		return errdefs.Invalidf("checksum mismatch: the download has %x, but the publisher lists %x", got, v.want)
	}
	return nil
}
