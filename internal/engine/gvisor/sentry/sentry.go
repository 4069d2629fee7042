// Package sentry embeds the binary that each sandbox runs in, and stores those of other gVisor versions that checkpoints still need.
//
// As a binary of its own, the sentry contains only gVisor, and starts in a third of the
// time that the whole of Cloister takes. `make sentry` puts it into bin, which is not under version control: a binary from
// `go install` does not embed it, and is its own sentry.
//
// Binaries are named by digest. All sentries of one gVisor version load each other's checkpoints, so one per version is enough.
// Store.mu is never held across I/O.
package sentry

import (
	"bytes"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/klauspost/compress/gzip"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

//go:embed all:bin
var files embed.FS

const (
	prefix   = "cloister-sentry-"
	embedded = "bin/" + prefix + runtime.GOARCH
	// embeddedFirst is the sentry of types.FirstGVisor.
	embeddedFirst = embedded + ".first"
	// digestLen is how much of the digest, in hex, names a binary.
	digestLen = 16
	// maxSize bounds a binary, in bytes. One from `go install` is the whole of Cloister with debug information.
	maxSize = 512 << 20
	self    = "/proc/self/exe"
)

func pathOf(dir, digest string) string { return filepath.Join(dir, prefix+digest[:digestLen]) }

// embeddedDigest returns the digest of an embedded sentry, or "" if there is none. The archive itself would stay in memory once read.
func embeddedDigest(name string) string {
	text, err := files.ReadFile(name + ".sha256")
	if err != nil || len(text) < 2*sha256.Size {
		return ""
	}
	return string(text[:2*sha256.Size])
}

// Digest returns the SHA-256 digest, in hex, of this release's sentry: the embedded one, or else this binary.
func Digest() (string, error) {
	if digest := embeddedDigest(embedded); digest != "" {
		return digest, nil
	}
	return DigestOf(self)
}

// DigestOf returns the SHA-256 digest, in hex, of a sentry's file.
func DigestOf(path string) (string, error) {
	f, err := os.Open(path) //nolint:gosec // the caller's binary
	if err != nil {
		return "", fmt.Errorf("hash sentry: %w", err)
	}
	defer func() { _ = f.Close() }() // read-only
	h := sha256.New()
	if _, err := io.Copy(h, f); err != nil {
		return "", fmt.Errorf("hash sentry: %w", err)
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// Embedded reports whether this binary embeds the sentry of this release.
func Embedded() bool { return embeddedDigest(embedded) != "" }

// Install writes the embedded sentry into dir unless it exists. It returns the path, or "" if no sentry is embedded.
func Install(dir string) (string, error) {
	return install(dir, embedded)
}

// FirstDigest is Digest for the embedded sentry of types.FirstGVisor. It returns "" if there is none.
func FirstDigest() string { return embeddedDigest(embeddedFirst) }

func install(dir, name string) (string, error) {
	digest := embeddedDigest(name)
	if digest == "" {
		return "", nil
	}
	path := pathOf(dir, digest)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	packed, err := files.ReadFile(name + ".gz")
	if err == nil {
		err = unpack(packed, path)
	}
	if err != nil {
		return "", fmt.Errorf("install sentry: %w", err)
	}
	return path, nil
}

// InstallSelf is Install for a binary that is its own sentry. The copy outlives an upgrade, which replaces the original.
func InstallSelf(dir string) (string, error) {
	digest, err := Digest()
	if err != nil {
		return "", err
	}
	path := pathOf(dir, digest)
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	f, err := os.Open(self)
	if err == nil {
		defer func() { _ = f.Close() }() // read-only
		err = write(path, f)
	}
	if err != nil {
		return "", fmt.Errorf("install sentry: %w", err)
	}
	return path, nil
}

func unpack(packed []byte, path string) error {
	zr, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return err
	}
	return write(path, zr)
}

// write stores a binary. No process is started meanwhile: one that inherited the open file would keep it from being executed.
func write(path string, r io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o711); err != nil { //nolint:gosec // the sentry runs as another user
		return err
	}
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return durable.Replace(path, 0o755, func(f *os.File) error {
		_, err := io.Copy(f, io.LimitReader(r, maxSize))
		return err
	})
}
