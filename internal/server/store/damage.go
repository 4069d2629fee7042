package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"

	bolt "go.etcd.io/bbolt"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.uber.org/zap/zapcore" //nolint:depguard // etcd reports damage through its logger

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// RepairAdvice describes how a server gets a new replica.
const RepairAdvice = "run `cloister down` on this host, and `cloister join SERVER --role server` with a token from `cloister token create --role server --replace`, " +
	"which copies the store again and retains this host's sandboxes, volumes and VMs"

// damageName is the file with the cause of a replica's last failure. It does not prevent a start, and a successful one deletes it.
const damageName = "damage"

// Damage returns why the replica in dir failed, or "" if it has worked since.
func Damage(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, damageName)) //nolint:gosec // usually missing
	return string(text)
}

// recordDamage stores the cause for Damage. It ignores network errors, such as a busy port.
func recordDamage(dir string, cause error) {
	if _, network := errors.AsType[*net.OpError](cause); !network {
		_ = durable.Write(filepath.Join(dir, damageName), []byte(cause.Error()), 0o600) // the log has the cause too
	}
}

var errOutdated = errors.New("the store lacks changes that this server has acknowledged, as after the rollback of a disk snapshot")

// damageHook handles the panics and fatal errors that a replica logs.
type damageHook struct{ Config }

// OnWrite implements zapcore.CheckWriteHook. raft detects a shortened log in its own goroutine, where no caller can recover the panic.
func (h damageHook) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	cause, outdated := errors.New(e.Message), strings.HasPrefix(e.Message, "tocommit(")
	if outdated {
		cause = errOutdated
	}
	recordDamage(h.Dir, cause)
	h.Logger.LogAttrs(context.Background(), slog.LevelError, "this server's replica failed", slog.Any("err", cause), slog.String("remedy", RepairAdvice))
	switch {
	case outdated:
		os.Exit(1) //nolint:forbidigo // etcd cannot stop without that goroutine
	case e.Level == zapcore.FatalLevel:
		fatal{h.Logger}.OnWrite(e, fields)
	}
	panic(e.Message)
}

// remedy returns the advice for damaged etcd files in dir.
func remedy(dir string) string {
	if IsReplicated(dir) {
		return "if its files are damaged, " + RepairAdvice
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
