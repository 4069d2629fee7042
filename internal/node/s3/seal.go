package s3

import (
	"crypto/hmac"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"

	"github.com/minio/sio"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// A sealed file is encrypted and authenticated in packages, so that it can be read from any offset. Its format is DARE 2.0 with AES-256-GCM
// or ChaCha20-Poly1305, and its name has a suffix.
const (
	sealedSuffix = ".sealed"
	packageBytes = 64 << 10
	// packageExtra is the overhead per package.
	packageExtra = 32
)

// ContentSuffix marks a file whose base name identifies its content. A copy of such a file in another directory can be decrypted.
const ContentSuffix = ".content"

// seal encrypts r for the file with the given name.
func seal(r io.Reader, key []byte, name string) (io.Reader, error) {
	sealed, err := sio.EncryptReader(r, sealing(key, name))
	if err != nil {
		return nil, fmt.Errorf("encrypt %s: %w", name, err)
	}
	return sealed, nil
}

// sealedSize returns how long a file of n bytes is once it is sealed; -1 for -1.
func sealedSize(n int64) int64 {
	if n <= 0 {
		return n
	}
	return n + (n+packageBytes-1)/packageBytes*packageExtra
}

// sealedOffset returns the offset of the package that contains a plaintext offset.
func sealedOffset(from int64) int64 { return from / packageBytes * (packageBytes + packageExtra) }

// unseal decrypts a file that is read from sealedOffset(from) on, and returns its contents from there.
func unseal(r io.Reader, key []byte, name string, from int64) (io.Reader, error) {
	c := sealing(key, name)
	c.SequenceNumber = uint32(from / packageBytes) //nolint:gosec // no object store takes files of 256 TiB
	plain, err := sio.DecryptReader(r, c)
	if err == nil {
		_, err = io.CopyN(io.Discard, plain, from%packageBytes)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, decryptError(name, err)
	}
	return plain, nil
}

// sealing derives a key per file name, so that one file cannot be substituted for another.
func sealing(key []byte, name string) sio.Config {
	if path.Ext(name) == ContentSuffix {
		name = path.Base(name)
	}
	mac := hmac.New(sha256.New, key)
	_, _ = mac.Write([]byte(name)) // a hash never fails
	return sio.Config{MinVersion: sio.Version20, Key: mac.Sum(nil)}
}

// unsealed reads a sealed file. It returns an error if the file is corrupt or truncated.
type unsealed struct {
	io.Reader
	io.Closer

	name string
}

// Read returns decrypted data.
func (u *unsealed) Read(p []byte) (int, error) {
	n, err := u.Reader.Read(p)
	return n, decryptError(u.name, err)
}

// decryptError turns decryption errors into ErrInvalid, and passes connection errors through.
func decryptError(name string, err error) error {
	if _, ok := errors.AsType[sio.Error](err); ok {
		return errdefs.Invalidf("%s in the bucket is damaged, or was encrypted by another cluster: %v", name, err)
	}
	return err
}
