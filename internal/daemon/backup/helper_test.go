package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const passphrase = "correct horse battery"

func must[T any](value T, err error) func(testing.TB) T {
	return func(tb testing.TB) T {
		tb.Helper()
		if err != nil {
			tb.Fatal(err)
		}
		return value
	}
}

func writeFile(tb testing.TB, path, text string) {
	tb.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600)); err != nil {
		tb.Fatal(err)
	}
}

func readFile(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// openServer opens the store, the history and the audit log in a data directory, and runs them until stop is called or the test ends.
func openServer(tb testing.TB, dir string) (s *backup.Source, stop func()) {
	tb.Helper()
	log := slog.New(slog.DiscardHandler)
	s = &backup.Source{DataDir: dir, Version: "test"}
	s.Store = must(store.Open(tb.Context(), store.Config{Dir: filepath.Join(dir, "server/store"), Logger: log}))(tb)
	s.History = must(history.Open(tb.Context(), history.Config{Path: filepath.Join(dir, "server/history.db"), Logger: log}))(tb)
	s.Audit = must(audit.Open(tb.Context(), audit.Config{Dir: filepath.Join(dir, "server/audit"), Heads: s.Store, Log: log, MaxAge: 1 << 60, MaxBytes: 1 << 22}))(tb)
	ctx, cancel := context.WithCancel(context.WithoutCancel(tb.Context()))
	var loops sync.WaitGroup
	loops.Go(func() { _ = s.History.Run(ctx) })
	loops.Go(func() { _ = s.Audit.Run(ctx) })
	stop = sync.OnceFunc(func() {
		cancel()
		loops.Wait()
		if err := errors.Join(s.History.Close(), s.Store.Close()); err != nil {
			tb.Error(err)
		}
	})
	tb.Cleanup(stop)
	return s, stop
}

func addTemplate(ctx context.Context, st *store.Store, n int) error {
	return st.CreateTemplate(ctx, types.Template{ID: types.NewTemplateID(), Kind: types.TemplateBuilt, Names: []string{fmt.Sprintf("template-%d", n)}})
}

func create(tb testing.TB, s *backup.Source, images bool) []byte {
	tb.Helper()
	var out bytes.Buffer
	if err := s.Write(tb.Context(), &out, passphrase, server.BackupOptions{Images: images}); err != nil {
		tb.Fatal(err)
	}
	return out.Bytes()
}

func open(ctx context.Context, content []byte) (*backup.Archive, error) {
	return backup.Open(ctx, bytes.NewReader(content), func() (string, error) { return passphrase, nil })
}

func restore(ctx context.Context, content []byte, opt backup.RestoreOptions) (backup.Restored, error) {
	a, err := open(ctx, content)
	if err != nil {
		return backup.Restored{}, err
	}
	defer a.Close()
	return a.Restore(ctx, opt)
}
