// Package sentry carries the program that each sandbox runs in, so that one file is all there is to install.
//
// A sandbox's start executes that program three times over. As a program of its own it holds nothing but gVisor, and begins
// in a third of the time that the whole of Cloister takes. `make sentry` puts it into bin, which is not under version
// control: what `go install` builds does not carry it, and is the sentry itself. The package holds no state.
package sentry

import (
	"bytes"
	"embed"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/klauspost/compress/gzip"

	"github.com/cloister-dev/cloister/internal/durable"
)

//go:embed all:bin
var files embed.FS

const (
	prefix = "cloister-sentry-"
	// digestLen is how much of the digest, in hex, names a version.
	digestLen = 16
	// maxSize bounds the unpacked program, in bytes.
	maxSize = 256 << 20
)

// Install puts the program into dir, unless it is there already, and returns its path; "" where this program does not carry it.
// Other versions are removed; sandboxes that run them are not touched. It must not run twice at the same time on one dir.
func Install(dir string) (string, error) {
	name := "bin/" + prefix + runtime.GOARCH
	digest, err := files.ReadFile(name + ".sha256") // the archive itself would stay in memory once it was looked at
	if err != nil || len(digest) < digestLen {
		return "", nil //nolint:nilerr // not part of this build: the program is its own sentry
	}
	path := filepath.Join(dir, prefix+string(digest[:digestLen]))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	packed, err := files.ReadFile(name + ".gz")
	if err != nil {
		return "", fmt.Errorf("install sentry: %w", err)
	}
	if err := os.MkdirAll(dir, 0o711); err != nil { //nolint:gosec // the sentry, which is nobody, executes it
		return "", fmt.Errorf("install sentry: %w", err)
	}
	if err := unpack(packed, path); err != nil {
		return "", fmt.Errorf("install sentry: %w", err)
	}
	return path, removeOthers(dir, filepath.Base(path))
}

// unpack writes the program. No process is started meanwhile: one that inherited the open file would keep it from being executed.
func unpack(packed []byte, path string) error {
	zr, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return err
	}
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	return durable.Replace(path, 0o755, func(f *os.File) error {
		_, err := io.Copy(f, io.LimitReader(zr, maxSize))
		return err
	})
}

func removeOthers(dir, keep string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("look for old sentries: %w", err)
	}
	for _, e := range entries {
		if e.Name() != keep && strings.HasPrefix(e.Name(), prefix) {
			if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
				return fmt.Errorf("remove old sentry: %w", err)
			}
		}
	}
	return nil
}
