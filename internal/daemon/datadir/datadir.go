// Package datadir manages a host's data directory: its lock, its Unix socket, and the state that can be read while no daemon is running.
//
// A Lock is not safe for concurrent use. The package has no other state.
package datadir

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/journal"
)

// SocketPath returns the path of the daemon's Unix socket.
func SocketPath(dir string) string { return filepath.Join(dir, "cloister.sock") }

// Listen opens the Unix socket, accessible only to root. The caller must hold the lock, so an existing socket is stale and is removed.
func Listen(ctx context.Context, path string) (net.Listener, error) {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("remove old socket: %w", err)
	}
	l, err := (&net.ListenConfig{}).Listen(ctx, "unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("set socket permissions: %w", err)
	}
	return l, nil
}

// IsServer reports whether the data directory contains a server's state.
func IsServer(dataDir string) bool {
	info, err := os.Stat(filepath.Join(dataDir, "server"))
	return err == nil && info.IsDir()
}

// StoreDir returns the directory of the server's store.
func StoreDir(dataDir string) string { return filepath.Join(dataDir, "server", "store") }

// JournalPath returns the path of the node's journal.
func JournalPath(dataDir string) string { return filepath.Join(dataDir, "node", "journal.db") }

// NodeID returns the ID of the data directory's node, or "" if it never had one. It falls back to known, the ID from the lock file, if the
// journal is missing or damaged.
func NodeID(ctx context.Context, dir string, known types.NodeID) (types.NodeID, error) {
	if _, err := os.Stat(JournalPath(dir)); errors.Is(err, os.ErrNotExist) {
		return known, nil
	}
	jr, err := journal.Open(ctx, JournalPath(dir), journal.Options{NodeID: known})
	if err != nil {
		if known != "" && !errors.Is(err, errdefs.ErrConflict) {
			return known, nil
		}
		return "", fmt.Errorf("open journal: %w", err)
	}
	id := jr.NodeID()
	if err := jr.Close(); err != nil {
		return "", fmt.Errorf("close journal: %w", err)
	}
	return id, nil
}
