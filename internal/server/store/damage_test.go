package store

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

// TestDamagedDatabaseIsReported opens a single store and a replica. Each error must name the remedy, and the file must stay as it is.
func TestDamagedDatabaseIsReported(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	for i := range 20 {
		if err := s.Documents("test").Put(t.Context(), strconv.Itoa(i), make([]byte, 8<<10)); err != nil {
			t.Fatal(err)
		}
	}
	path, closeErr := filepath.Join(dir, "member/snap/db"), s.Close()
	whole, err := os.ReadFile(path)
	if err = errors.Join(err, closeErr); err != nil {
		t.Fatal(err)
	}
	cfg, head := Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, 2*os.Getpagesize()
	for name, damaged := range map[string][]byte{
		"truncated":   whole[:2*head],
		"no header":   append(make([]byte, head), whole[head:]...),
		"zeroed":      append(whole[:head:head], make([]byte, len(whole)-head)...),
		"overwritten": append(whole[:head:head], bytes.Repeat([]byte{0xa5}, len(whole)-head)...),
	} {
		if err := errors.Join(os.WriteFile(path, damaged, 0o600), os.RemoveAll(filepath.Join(dir, peerFileName))); err != nil {
			t.Fatal(err)
		}
		if _, err := Open(t.Context(), cfg); err == nil || !strings.Contains(err.Error(), "cloister restore --replace") {
			t.Fatalf("%s: single server: %v", name, err)
		}
		if err := (PeerFile{ID: "aaaaaa"}).Write(dir); err != nil {
			t.Fatal(err)
		}
		if _, err := OpenPeer(t.Context(), PeerConfig{Config: cfg}); err == nil || !strings.Contains(err.Error(), "--role server --replace") || Damage(dir) == "" {
			t.Fatalf("%s: replica: %v", name, err)
		}
		if now, err := os.ReadFile(path); err != nil || !bytes.Equal(now, damaged) {
			t.Errorf("%s: the file has changed: %v", name, err)
		}
	}
}
