package bundle

import (
	"archive/tar"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Read verifies a bundle and returns its manifest and its signer. If signer is not empty, it rejects any other signer. If into is not
// empty, it replaces that directory with the bundle's files. After a verification error, the directory is unchanged.
func Read(r io.Reader, signer, into string) (m Manifest, by string, err error) {
	in := tar.NewReader(r)
	text, err := small(in, ManifestFile)
	if err != nil {
		return m, "", err
	}
	proof, err := small(in, signature)
	if err != nil {
		return m, "", err
	}
	if by, err = verify(text, proof, signer); err != nil {
		return m, by, err
	}
	if err := json.Unmarshal(text, &m); err != nil {
		return m, by, fmt.Errorf("read the manifest: %w", err)
	}
	m.Sum = Sum(text)
	if into == "" {
		return m, by, files(in, m.Files, nil)
	}
	next := into + ".new"
	if err := errors.Join(os.RemoveAll(next), os.MkdirAll(next, 0o755)); err != nil { //nolint:gosec // templates are no secret
		return m, by, err
	}
	defer func() { _ = os.RemoveAll(next) }() // already renamed on success
	root, err := os.OpenRoot(next)
	if err != nil {
		return m, by, err
	}
	defer func() { _ = root.Close() }() // nothing to flush
	err = errors.Join(files(in, m.Files, root), os.WriteFile(filepath.Join(next, ManifestFile), text, 0o600))
	if err != nil {
		return m, by, err
	}
	return m, by, errors.Join(os.RemoveAll(into), durable.MoveTree(next, into))
}

// Sum is the hash of a manifest.
func Sum(manifest []byte) string {
	sum := sha256.Sum256(manifest)
	return hex.EncodeToString(sum[:])
}

// small reads the next archive entry, which must have the given name.
func small(in *tar.Reader, name string) ([]byte, error) {
	h, err := in.Next()
	if err != nil || h.Name != name || h.Size > maxManifest {
		return nil, fmt.Errorf("not a bundle: expected %s as the next entry", name)
	}
	return io.ReadAll(in)
}

func verify(text, proof []byte, signer string) (by string, err error) {
	var s signed
	if err := json.Unmarshal(proof, &s); err != nil || len(s.Key) != ed25519.PublicKeySize {
		return "", errors.New("the bundle has no signature")
	}
	by = KeyName(s.Key)
	switch {
	case !ed25519.Verify(s.Key, text, s.Signature):
		return by, errors.New("the signature does not match the manifest: the bundle was modified")
	case signer != "" && by != signer:
		return by, fmt.Errorf("the bundle is signed by %s, not by %s", by, signer)
	}
	return by, nil
}

// files verifies the remaining entries, and extracts them if root is not nil.
func files(in *tar.Reader, all []File, root *os.Root) error {
	for _, f := range all {
		h, err := in.Next()
		if err != nil || h.Name != f.Name || h.Size != f.Bytes || !filepath.IsLocal(f.Name) {
			return fmt.Errorf("the bundle is truncated or has another entry where %.80q is expected: copy it again", f.Name)
		}
		sum := sha256.New()
		if err := place(io.TeeReader(in, sum), f.Name, root); err != nil {
			return fmt.Errorf("%s: %w", f.Name, err)
		}
		if hex.EncodeToString(sum.Sum(nil)) != f.SHA256 {
			return fmt.Errorf("%s is damaged: copy the bundle again", f.Name)
		}
	}
	if _, err := in.Next(); !errors.Is(err, io.EOF) {
		return errors.New("the bundle contains files that are not in its manifest")
	}
	return nil
}

func place(from io.Reader, name string, root *os.Root) error {
	if root == nil {
		_, err := io.Copy(io.Discard, from)
		return err
	}
	if err := root.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	f, err := root.OpenFile(name, os.O_CREATE|os.O_EXCL|os.O_WRONLY, modeOf(name))
	if err != nil {
		return err
	}
	_, err = io.Copy(f, from)
	return errors.Join(err, f.Close())
}
