package vmm

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const digestPrefix = "sha256:"

var digestForm = regexp.MustCompile(`^` + digestPrefix + `[0-9a-f]{64}$`)

// IsDigest reports whether s is an image digest.
func IsDigest(s string) bool { return digestForm.MatchString(s) }

// digestName returns the file name of an image.
func digestName(digest string) string { return strings.TrimPrefix(digest, digestPrefix) }

func (ms *Manager) imagePath(digest string) string {
	return filepath.Join(ms.cfg.Dir, imagesDir, digestName(digest))
}

// HasImage reports whether the node has an image.
func (ms *Manager) HasImage(digest string) bool {
	_, err := os.Stat(ms.imagePath(digest))
	return IsDigest(digest) && err == nil
}

// PutImage stores a base image. It returns ErrInvalid if the contents do not match the digest. The context's diskclaim admits it.
func (ms *Manager) PutImage(ctx context.Context, digest string, from io.Reader) error {
	if !IsDigest(digest) {
		return errdefs.Invalidf("image %.80q: expected sha256: and 64 hex digits", digest)
	}
	if ms.HasImage(digest) {
		return nil
	}
	f, err := os.CreateTemp(ms.cfg.Dir, ".image-")
	if err != nil {
		return fmt.Errorf("store image: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }() // already renamed on success
	hash := sha256.New()
	_, err = io.Copy(io.MultiWriter(diskclaim.Writer(ctx, f), hash), from)
	if err == nil {
		err = f.Chmod(0o444)
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("store image %s: %w", digest, err)
	}
	if got := digestPrefix + hex.EncodeToString(hash.Sum(nil)); got != digest {
		return errdefs.Invalidf("image %s was received with digest %s: it was corrupted in transit", digest, got)
	}
	return durable.Move(f.Name(), ms.imagePath(digest))
}

// requireImages returns ErrNotFound if the node lacks the base image or a disc of a VM.
func (ms *Manager) requireImages(vm *types.VM) error {
	for _, digest := range vm.Images() {
		if !ms.HasImage(digest) {
			return errdefs.NotFoundf("image %s is not on node %s", digest, ms.cfg.Node)
		}
	}
	return nil
}

// dropImages deletes those images of a former VM definition that no VM uses.
func (ms *Manager) dropImages(vm *types.VM) error {
	var err error
	for _, digest := range vm.Images() {
		if IsDigest(digest) {
			err = errors.Join(err, ms.dropImage(digest))
		}
	}
	return err
}

// dropImage deletes an image unless a VM uses it.
func (ms *Manager) dropImage(digest string) error {
	ms.mu.Lock()
	defer ms.mu.Unlock() // so that no VM starts using it concurrently
	for _, m := range ms.instances {
		if rec, _ := m.current(); slices.Contains(rec.Images(), digest) {
			return nil
		}
	}
	if err := os.Remove(ms.imagePath(digest)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("delete image: %w", err)
	}
	return nil
}
