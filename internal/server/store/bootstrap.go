package store

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// If the first start is interrupted, etcd's log lacks its own membership records, and etcd then waits forever. No write has been
// acknowledged at that point, so the next start can initialize the store again. The file bootedName marks a completed first start. It is
// synced before the store accepts any write.
const (
	bootedName     = "booted"
	unfinishedName = "member.unfinished"
)

// discardIncompleteStart moves the data of an interrupted first start aside.
func discardIncompleteStart(dir string, log *slog.Logger) error {
	if isNew(dir) {
		return nil
	}
	_, err := os.Stat(filepath.Join(dir, bootedName))
	if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	away := filepath.Join(dir, unfinishedName)
	if err := os.RemoveAll(away); err != nil {
		return fmt.Errorf("move incomplete store aside: %w", err)
	}
	if err := os.Rename(filepath.Join(dir, "member"), away); err != nil {
		return fmt.Errorf("move incomplete store aside: %w", err)
	}
	log.Warn("the first start of the cluster store was interrupted; initializing it again", slog.String("put_away", away))
	return nil
}

// markBooted durably records that the first start completed.
func markBooted(dir string) error {
	path := filepath.Join(dir, bootedName)
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	if err := durable.Write(path, nil, 0o600); err != nil {
		return fmt.Errorf("record the first start: %w", err)
	}
	return nil
}

// HasStarted reports whether the store in dir has completed its first start.
func HasStarted(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, bootedName))
	return err == nil
}
