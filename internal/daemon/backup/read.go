package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"

	"filippo.io/age"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

const (
	ageMagic  = "age-encryption.org/"
	gzipMagic = "\x1f\x8b"
	// tarMagic is at tarMagicOffset in the first header of a tar archive.
	tarMagic       = "ustar"
	tarMagicOffset = 257
	maxManifest    = 64 << 10
)

// Archive is an open backup. It can be verified or restored once.
type Archive struct {
	Manifest Manifest

	plain   io.Reader
	entries *tar.Reader
	release func()
	// node receives the node's data. If it is nil, those entries are skipped.
	node *nodeRestore
}

// Open reads the start of a backup, or of a tar archive of a data directory. It calls passphrase only if the file is encrypted.
// Errors: ErrInvalid, ErrDenied for a wrong passphrase, ErrUnsupported for a newer format.
func Open(ctx context.Context, r io.Reader, passphrase func() (string, error)) (*Archive, error) {
	in := bufio.NewReader(contextReader{ctx, r})
	start, err := in.Peek(tarMagicOffset + len(tarMagic))
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	a := &Archive{plain: in, release: func() {}}
	switch {
	case bytes.HasPrefix(start, []byte(ageMagic)):
		return decrypt(in, passphrase)
	case bytes.HasPrefix(start, []byte(gzipMagic)):
		if a.plain, err = gzip.NewReader(in); err != nil {
			return nil, damaged(err)
		}
		in = bufio.NewReader(a.plain)
		if start, _ := in.Peek(len(ageMagic)); string(start) == ageMagic { // after an error, the next read fails too
			return decrypt(in, passphrase)
		}
		a.plain = in
	case len(start) <= tarMagicOffset || string(start[tarMagicOffset:]) != tarMagic:
		return nil, errdefs.Invalidf("the file is neither a backup from `cloister backup create` nor a tar archive of a data directory")
	}
	a.entries = tar.NewReader(a.plain)
	return a, nil
}

func decrypt(in io.Reader, passphrase func() (string, error)) (*Archive, error) {
	text, err := passphrase()
	if err != nil {
		return nil, err
	}
	identity, err := age.NewScryptIdentity(text)
	if err != nil {
		return nil, errdefs.Invalidf("the backup is encrypted, and the passphrase is empty")
	}
	identity.SetMaxWorkFactor(maxWorkFactor)
	compressed, err := age.Decrypt(in, identity)
	if _, wrong := errors.AsType[*age.NoIdentityMatchError](err); wrong {
		if text != strings.TrimSpace(text) {
			return nil, errdefs.Deniedf("the passphrase does not decrypt this backup; it starts or ends with white space")
		}
		return nil, errdefs.Deniedf("the passphrase does not decrypt this backup")
	}
	if err != nil {
		return nil, damaged(err)
	}
	plain, err := zstd.NewReader(compressed, zstd.WithDecoderConcurrency(1))
	if err != nil {
		return nil, err
	}
	a := &Archive{plain: plain, entries: tar.NewReader(plain), release: plain.Close}
	if err := a.readManifest(); err != nil {
		a.Close()
		return nil, err
	}
	return a, nil
}

func (a *Archive) readManifest() error {
	h, err := a.entries.Next()
	if err == nil && h.Name != manifestEntry {
		return errdefs.Invalidf("the file is not a Cloister backup: its first entry is %.80q", h.Name)
	}
	if err == nil {
		err = json.NewDecoder(io.LimitReader(a.entries, maxManifest)).Decode(&a.Manifest)
	}
	if err != nil {
		return damaged(err)
	}
	if m := &a.Manifest; m.Format < 1 || m.Format > formatWithNode {
		return errdefs.Unsupportedf("the backup has format %d, and this version reads up to %d: use cloister %.40s or later", m.Format, formatWithNode, m.Version)
	}
	return nil
}

// Close releases the decompressor. It does not close the reader that was passed to Open.
func (a *Archive) Close() { a.release() }

func damaged(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return errdefs.Invalidf("the backup is truncated or damaged: %v", err)
}

// extract writes the entries to an empty directory, except those for which skip returns true. It reads the archive to its end, where
// the last checksum is.
func (a *Archive) extract(dir string, skip func(name string) bool) error {
	dirs := map[string]struct{}{}
	for {
		h, err := a.entries.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return damaged(err)
		}
		name, err := a.nameOf(h)
		if err == nil && a.node != nil && a.isNodeData(h) {
			err = a.node.Add(h, checkedReader{a.entries})
		}
		if err != nil {
			return err
		}
		if name == "" || skip(name) {
			continue
		}
		if err := writeFile(filepath.Join(dir, name), h.FileInfo().Mode().Perm(), checkedReader{a.entries}); err != nil {
			return err
		}
		for parent := path.Dir(name); parent != "."; parent = path.Dir(parent) {
			dirs[parent] = struct{}{}
		}
	}
	_, err := io.Copy(io.Discard, checkedReader{a.plain})
	for name := range dirs {
		err = errors.Join(err, durable.SyncDir(filepath.Join(dir, name)))
	}
	return err
}

func (a *Archive) isNodeData(h *tar.Header) bool {
	return a.Manifest.Node != nil && strings.HasPrefix(h.Name, nodePrefix)
}

// nameOf returns the relative path to extract an entry to, or "" for a directory and for the node's data.
func (a *Archive) nameOf(h *tar.Header) (string, error) {
	name := path.Clean(h.Name)
	top, _, _ := strings.Cut(name, "/")
	switch {
	case h.Typeflag == tar.TypeDir, a.isNodeData(h):
		return "", nil
	case a.Manifest.Format == 0 && top == "node":
		return "", errdefs.Unsupportedf("the archive includes the node's data: extract it into an empty data directory with `tar -xpf`, and run `cloister up --detach`")
	case !filepath.IsLocal(name) || h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeGNUSparse:
		return "", errdefs.Invalidf("the archive's entry %.200q is not a regular file with a relative path: extract such an archive with tar", h.Name)
	case a.Manifest.Format == 0:
		return dataPrefix + name, nil
	}
	return name, nil
}

// checkedReader marks read errors as damage, to tell them from errors of the disk that is written.
type checkedReader struct{ from io.Reader }

func (r checkedReader) Read(p []byte) (int, error) {
	n, err := r.from.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = damaged(err)
	}
	return n, err
}

// writeFile creates and syncs a new file. Only root can enter the directories that it creates.
func writeFile(name string, mode os.FileMode, content io.Reader) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
		return err
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode) //nolint:gosec // the callers check the name
	if err != nil {
		return err
	}
	if _, err = io.Copy(f, content); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil && !errors.Is(err, errdefs.ErrInvalid) {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return err
}
