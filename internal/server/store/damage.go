package store

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"

	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/datadir"
)

// remedy returns the advice for damaged etcd files in dir.
func remedy(dir string) string {
	if IsReplicated(dir) {
		return "if its files are damaged, remove this server with `cloister server rm` on another one, and join it again"
	}
	return "if its files are damaged, restore a backup with `cloister restore --replace`, or start over with `cloister down --purge`"
}

// checkDatabase reads the page tree of etcd's database. etcd does so in its own goroutine, where a damaged page would crash the process.
func checkDatabase(dir string) (err error) {
	path := datadir.ToBackendFileName(dir)
	info, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) || err == nil && info.Size() == 0 {
		return nil // etcd rebuilds it from its log, or reports that it cannot
	}
	if err != nil {
		return err
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // the file is mapped
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%s has a damaged page: %v", path, p)
		}
	}()
	db, err := bolt.Open(path, 0o600, &bolt.Options{ReadOnly: true, Timeout: startTimeout})
	if err != nil {
		return fmt.Errorf("open %s: %w", path, err)
	}
	defer func() { _ = db.Close() }() // only read
	return db.View(func(tx *bolt.Tx) error {
		if tx.Size() > info.Size() {
			return fmt.Errorf("%s is truncated: it has %d of %d bytes", path, info.Size(), tx.Size())
		}
		return tx.ForEach(func(_ []byte, b *bolt.Bucket) error { return b.ForEach(func(_, _ []byte) error { return nil }) })
	})
}
