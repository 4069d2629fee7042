// Package bundle reads and writes offline bundles: one signed file with the binary, packages and templates for hosts without internet
// access.
//
// A bundle is a tar archive: manifest.json with the hash of every other file, its signature, then those files in manifest order. Read
// trusts only what the manifest lists, and moves files into place only after all of them are verified.
package bundle

import (
	"archive/tar"
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Manifest describes the content of a bundle.
type Manifest struct {
	Version      string    `json:"version"`
	Architecture string    `json:"architecture"`
	MadeAt       time.Time `json:"made_at"`
	// Templates are the template names. Template returns the directory of each one's image.
	Templates []string `json:"templates"`
	Files     []File   `json:"files"`
	// Sum is the hash of the manifest as it was read. It identifies the bundle.
	Sum string `json:"-"`
}

// File is one file of a bundle.
type File struct {
	Name   string `json:"name"`
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// The paths in a bundle.
const (
	Program      = "cloister"
	Packages     = "packages"
	ManifestFile = "manifest.json"
	signature    = "manifest.sig"
	maxManifest  = 16 << 20
)

// Template is the directory of the nth template's image, an OCI layout.
func Template(n int) string { return filepath.Join("templates", strconv.Itoa(n)) }

// signed is the second file of a bundle.
type signed struct {
	Key       []byte `json:"key"`
	Signature []byte `json:"signature"`
}

// KeyName returns the printable form of a signing key.
func KeyName(public ed25519.PublicKey) string { return base64.RawURLEncoding.EncodeToString(public) }

// Key loads a signing key from a file, or generates it if the file does not exist.
func Key(file string) (ed25519.PrivateKey, error) {
	seed, err := os.ReadFile(file) //nolint:gosec // the user names the file
	if errors.Is(err, fs.ErrNotExist) {
		_, key, err := ed25519.GenerateKey(nil)
		if err == nil {
			err = os.MkdirAll(filepath.Dir(file), 0o700)
		}
		if err == nil {
			err = durable.Write(file, key.Seed(), 0o600)
		}
		return key, err
	}
	if err != nil {
		return nil, err
	}
	if len(seed) != ed25519.SeedSize {
		return nil, fmt.Errorf("%s is not a `cloister bundle` key: specify a new file to generate one", file)
	}
	return ed25519.NewKeyFromSeed(seed), nil
}

// Write writes a bundle of the files in a directory.
func Write(w io.Writer, dir string, m Manifest, key ed25519.PrivateKey) error {
	m.Files = nil
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		f, err := describe(dir, path)
		m.Files = append(m.Files, f)
		return err
	})
	if err != nil {
		return err
	}
	text, err := json.MarshalIndent(m, "", "  ")
	if err != nil {
		return err
	}
	public, ok := key.Public().(ed25519.PublicKey)
	if !ok {
		return errors.New("cannot derive the public key")
	}
	proof, err := json.Marshal(signed{public, ed25519.Sign(key, text)})
	if err != nil {
		return err
	}
	out := tar.NewWriter(w)
	err = errors.Join(add(out, ManifestFile, int64(len(text)), bytes.NewReader(text)), add(out, signature, int64(len(proof)), bytes.NewReader(proof)))
	for _, f := range m.Files {
		if err != nil {
			return err
		}
		err = addFile(out, dir, f)
	}
	return errors.Join(err, out.Close())
}

func describe(dir, path string) (File, error) {
	name, err := filepath.Rel(dir, path)
	if err != nil {
		return File{}, err
	}
	f, err := os.Open(path) //nolint:gosec // below the caller's directory
	if err != nil {
		return File{}, err
	}
	defer func() { _ = f.Close() }() // opened for reading
	sum := sha256.New()
	n, err := io.Copy(sum, f)
	return File{name, n, hex.EncodeToString(sum.Sum(nil))}, err
}

func addFile(out *tar.Writer, dir string, f File) error {
	from, err := os.Open(filepath.Join(dir, f.Name)) //nolint:gosec // below the caller's directory
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // opened for reading
	return add(out, f.Name, f.Bytes, from)
}

func add(out *tar.Writer, name string, size int64, from io.Reader) error {
	if err := out.WriteHeader(&tar.Header{Name: name, Size: size, Mode: int64(modeOf(name)), Typeflag: tar.TypeReg}); err != nil {
		return err
	}
	_, err := io.Copy(out, from)
	return err
}

func modeOf(name string) os.FileMode {
	if name == Program {
		return 0o755
	}
	return 0o644
}
