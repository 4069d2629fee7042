package replication

import (
	"archive/tar"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// A copy is a tar archive of the history, the audit files and, last, the head of the audit log.
const (
	historyName = "history.db"
	headName    = "head.json"
	// scratchPattern names the temporary directories in FollowerConfig.Dir.
	scratchPattern = ".replication-*"
)

// RemoveScratch deletes the temporary files that an interrupted copy left in dir.
func RemoveScratch(dir string) {
	left, _ := filepath.Glob(filepath.Join(dir, scratchPattern)) // the pattern is valid
	for _, path := range left {
		_ = os.RemoveAll(path) // the next start tries again
	}
}

// WriteCopy writes the server's history and audit log to w, for a server that is too far behind.
func (f *Follower) WriteCopy(ctx context.Context, w io.Writer) (err error) {
	dir, err := os.MkdirTemp(f.cfg.Dir, scratchPattern)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	if err := f.cfg.History.CopyTo(ctx, filepath.Join(dir, historyName)); err != nil {
		return err
	}
	log, err := f.cfg.Audit.OpenCopy()
	if err != nil {
		return err
	}
	defer log.Close()
	head, err := json.Marshal(log.Head)
	if err != nil {
		return err
	}
	archive := tar.NewWriter(w)
	err = archive.AddFS(os.DirFS(dir))
	for i, file := range log.Files {
		if err == nil {
			err = addFile(archive, filepath.Base(file.Name()), file, log.Sizes[i])
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(addFile(archive, headName, bytes.NewReader(head), int64(len(head))), archive.Close())
}

func addFile(archive *tar.Writer, name string, r io.Reader, size int64) error {
	if err := archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: size}); err != nil {
		return err
	}
	_, err := io.CopyN(archive, r, size)
	return err
}

// copyLeader replaces the history and the audit log with the leader's.
func (f *Follower) copyLeader(ctx context.Context) (err error) {
	body, err := f.cfg.Fetch(ctx)
	if err != nil {
		return fmt.Errorf("copy the leader's events and audit log: %w", err)
	}
	defer func() { _ = body.Close() }() // only read
	dir, err := os.MkdirTemp(f.cfg.Dir, scratchPattern)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	head, err := extract(body, dir)
	if err != nil {
		return fmt.Errorf("copy the leader's events and audit log: %w", err)
	}
	if err := f.cfg.Audit.Replace(ctx, head, dir); err != nil {
		return err
	}
	if err := f.cfg.History.Replace(ctx, filepath.Join(dir, historyName)); err != nil {
		return err
	}
	if f.read, err = f.cfg.History.Position(ctx); err != nil {
		return err
	}
	f.update(func() { f.stored, f.applied = f.read, f.read })
	f.cfg.Log.LogAttrs(ctx, slog.LevelInfo, "copied the leader's events and audit log", slog.Int64("position", f.read))
	return nil
}

// extract writes the files of a copy to dir, and returns the head of its audit log.
func extract(r io.Reader, dir string) (head types.AuditHead, err error) {
	for archive := tar.NewReader(r); ; {
		h, err := archive.Next()
		if err != nil {
			return head, err
		}
		if h.Name == headName {
			return head, json.NewDecoder(archive).Decode(&head)
		}
		if err := writeFile(filepath.Join(dir, filepath.Base(h.Name)), archive); err != nil {
			return head, err
		}
	}
}

func writeFile(path string, r io.Reader) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600) //nolint:gosec // in the server's own directory
	if err != nil {
		return err
	}
	_, err = io.Copy(f, r)
	return errors.Join(err, f.Sync(), f.Close())
}
