package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup/tree"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// workFactor is the logarithm of scrypt's cost. Deriving the key takes 128 MiB. maxWorkFactor limits that to 1 GiB for foreign files.
	workFactor    = 17
	maxWorkFactor = 20
	minPassphrase = 12
)

// Source is the state of a running server.
type Source struct {
	DataDir, Version string
	Store            *store.Store
	History          *history.History
	Audit            *audit.Log
	// HostFiles are the absolute paths of the settings files, and of the files and directories that the settings refer to.
	HostFiles []string
	// Node returns the node in this process, or nil if there is none.
	Node func() *Node
}

// CheckPassphrase rejects a passphrase that is too short for a new backup. Errors: ErrInvalid.
func CheckPassphrase(passphrase string) error {
	if n := utf8.RuneCountInString(passphrase); n < minPassphrase {
		return errdefs.Invalidf("the backup passphrase has %d characters: it must have at least %d", n, minPassphrase)
	}
	return nil
}

// entry is the content of one file of an archive.
type entry struct {
	name string
	mode fs.FileMode
	size int64
	body io.ReadCloser
}

// snapshot is a consistent set of entries. Its files are open, so the server can replace or delete them meanwhile.
type snapshot struct {
	dataDir  string
	manifest Manifest
	entries  []entry
	// nodeCopy is the directory with the copy of the node's data, or empty.
	nodeCopy string
}

// Write writes an encrypted backup to w. It writes nothing until it has read the store and opened or copied all files.
// Errors: ErrInvalid for a short passphrase, or for All on a host that is not both the only server and a node.
func (s *Source) Write(ctx context.Context, w io.Writer, passphrase string, opt server.BackupOptions) error {
	if err := CheckPassphrase(passphrase); err != nil {
		return err
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return fmt.Errorf("derive the key: %w", err)
	}
	recipient.SetWorkFactor(workFactor)
	snap := &snapshot{dataDir: s.DataDir}
	defer snap.close()
	err = s.collect(ctx, snap, opt.Images || opt.All)
	if err == nil && opt.All { // after the records, because a restore handles a node that is newer than them
		err = s.collectNode(ctx, snap)
	}
	if err == nil {
		err = snap.addJSON(manifestEntry, snap.manifest)
	}
	if err != nil {
		return err
	}
	if opt.All && opt.Omitted != nil {
		opt.Omitted(snap.manifest.Node.Omitted)
	}
	last := len(snap.entries) - 1
	snap.entries = slices.Concat(snap.entries[last:], snap.entries[:last]) // the manifest comes first
	encrypted, err := age.Encrypt(w, recipient)
	if err != nil {
		return fmt.Errorf("encrypt the backup: %w", err)
	}
	if err := snap.compress(ctx, encrypted); err != nil {
		return err // without the last chunk, the partial file is invalid
	}
	return encrypted.Close()
}

func (s *Source) collect(ctx context.Context, snap *snapshot, images bool) error {
	id, err := s.Store.ClusterID(ctx)
	if err != nil {
		return fmt.Errorf("read the cluster ID: %w", err)
	}
	host, _ := os.Hostname() // only for display
	m := Manifest{Format: format, CreatedAt: time.Now().UTC(), Version: s.Version, Host: host, ClusterID: id, DataDir: s.DataDir}
	servers, err := s.Store.Servers(ctx)
	if err != nil {
		return err
	}
	m.Servers = max(1, len(servers)) // a single server has no record
	m.Service = systemd.Of(ctx, os.Getpid()) == config.MainUnit
	snap.manifest = m
	err = s.Audit.Freeze(ctx, func(ctx context.Context) error { // the store has the head of the audit log
		records, err := s.Store.Export(ctx)
		if err != nil {
			return err
		}
		return errors.Join(snap.addJSON(recordsEntry, records), snap.addData(auditDir))
	})
	if err != nil {
		return err
	}
	// Webhooks come before the history, so that their cursors are not ahead of it.
	paths := []string{masterKey, "server/webhooks", "server/node-id", "server/installed-members.json", "admin.key", "tls", discovery.File, config.StartFile, config.OverlayFile}
	if err := errors.Join(snap.addData(paths...), snap.addHost(s.HostFiles), s.addHistory(ctx, snap)); err != nil || !images {
		return err
	}
	return snap.addData(imagesDir)
}

func (s *Source) collectNode(ctx context.Context, snap *snapshot) (err error) {
	if s.Node == nil || s.Node() == nil || snap.manifest.Servers > 1 {
		return errdefs.Invalidf("only a host that is both the only server and a node can be backed up whole: omit --all")
	}
	snap.manifest.Format, snap.nodeCopy = formatWithNode, filepath.Join(s.DataDir, nodeDir, nodeCopyDir)
	snap.manifest.Node, err = s.Node().stage(ctx, filepath.Join(s.DataDir, nodeDir), snap.nodeCopy)
	return err
}

// addHistory copies the history to a temporary file, which has no name once it is open.
func (s *Source) addHistory(ctx context.Context, snap *snapshot) error {
	dir, err := os.MkdirTemp(filepath.Join(s.DataDir, serverDir), scratchPrefix)
	if err != nil {
		return fmt.Errorf("copy the history: %w", err)
	}
	path := filepath.Join(dir, "history.db")
	if err = s.History.CopyTo(ctx, path); err == nil {
		err = errors.Join(os.Chmod(path, 0o600), snap.addFile(dataPrefix+historyFile, path))
	}
	return errors.Join(err, os.RemoveAll(dir))
}

// scratchPrefix starts the name of a temporary directory in server/.
const scratchPrefix = ".backup-"

func (s *snapshot) addJSON(name string, v any) error {
	text, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	s.entries = append(s.entries, entry{name: name, mode: 0o600, size: int64(len(text)), body: io.NopCloser(bytes.NewReader(text))})
	return nil
}

func (s *snapshot) addData(paths ...string) error {
	for _, path := range paths {
		if err := s.addTree(dataPrefix+path, filepath.Join(s.dataDir, path)); err != nil {
			return err
		}
	}
	return nil
}

// addHost adds the files that the settings refer to. Those in the data directory are restored there.
func (s *snapshot) addHost(paths []string) error {
	for _, path := range paths {
		name := hostPrefix + strings.TrimPrefix(path, "/")
		if inside, err := filepath.Rel(s.dataDir, path); err == nil && filepath.IsLocal(inside) {
			name = dataPrefix + inside
		}
		if err := s.addTree(name, path); err != nil {
			return err
		}
	}
	return nil
}

// addTree adds a file, or the files in a directory except hidden ones, which are temporary. It follows symbolic links to files.
// A missing path is not an error.
func (s *snapshot) addTree(name, path string) error {
	info, err := os.Stat(path)
	if err == nil && info.Mode().IsRegular() {
		err = s.addFile(name, path)
	} else if err == nil && info.IsDir() {
		var children []fs.DirEntry
		children, err = os.ReadDir(path)
		for _, child := range children {
			if err == nil && !strings.HasPrefix(child.Name(), ".") {
				err = s.addTree(name+"/"+child.Name(), filepath.Join(path, child.Name()))
			}
		}
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func (s *snapshot) addFile(name, path string) error {
	if slices.ContainsFunc(s.entries, func(e entry) bool { return e.name == name }) {
		return nil
	}
	f, err := os.Open(path) //nolint:gosec // the server's own files
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return errors.Join(err, f.Close())
	}
	s.entries = append(s.entries, entry{name: name, mode: info.Mode().Perm(), size: info.Size(), body: f})
	return nil
}

func (s *snapshot) compress(ctx context.Context, w io.Writer) error {
	compressed, err := zstd.NewWriter(w, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1))
	if err != nil {
		return err
	}
	archive, now := tar.NewWriter(compressed), time.Now()
	for _, e := range s.entries {
		err := archive.WriteHeader(&tar.Header{Name: e.name, Mode: int64(e.mode), Size: e.size, ModTime: now})
		if err == nil {
			_, err = io.CopyN(archive, contextReader{ctx, e.body}, e.size) // the audit log has grown since
		}
		if err != nil {
			return fmt.Errorf("write %s to the backup: %w", e.name, err)
		}
	}
	if s.nodeCopy != "" {
		if err := tree.Write(ctx, archive, s.nodeCopy, nodePrefix); err != nil {
			return fmt.Errorf("write the node's data to the backup: %w", err)
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}

func (s *snapshot) close() {
	for _, e := range s.entries {
		_ = e.body.Close() // read-only
	}
	_ = os.RemoveAll(s.nodeCopy) // the next backup or start tries again
}

// contextReader is a reader that fails once its context is canceled.
type contextReader struct {
	ctx  context.Context //nolint:containedctx // lives for one copy
	from io.Reader
}

func (r contextReader) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, err
	}
	return r.from.Read(p)
}
