package sentry

import (
	"bytes"
	"compress/gzip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
)

func pack(t *testing.T, text string) []byte {
	t.Helper()
	var packed bytes.Buffer
	zw := gzip.NewWriter(&packed)
	if _, err := zw.Write([]byte(text)); err != nil {
		t.Fatal(err)
	}
	if err := zw.Close(); err != nil {
		t.Fatal(err)
	}
	return packed.Bytes()
}

func TestUnpackReplacesOthers(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{prefix + "old", prefix + "1234.new", "other"} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	path := filepath.Join(dir, prefix+"1234")
	if err := unpack(pack(t, "#!/bin/true\n"), path); err != nil {
		t.Fatal(err)
	}
	if err := removeOthers(dir, filepath.Base(path)); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range entries {
		names = append(names, e.Name())
	}
	if len(names) != 2 || names[0] != prefix+"1234" || names[1] != "other" {
		t.Errorf("left: %v", names)
	}
	if err := unpack([]byte("no archive"), path); err == nil {
		t.Error("unpack of what is no archive: no error")
	}
}

// TestUnpackedProgramRunsAtOnce starts other processes meanwhile: one that inherits the file while it is written keeps it from being executed.
func TestUnpackedProgramRunsAtOnce(t *testing.T) {
	program := pack(t, "#!/bin/sh\nexit\n"+strings.Repeat("#", 1<<18))
	var others sync.WaitGroup
	t.Cleanup(others.Wait)
	long := slices.Repeat([]string{"x"}, 20000) // a child has its parent's files until these are copied
	for range 4 {
		others.Go(func() {
			for t.Context().Err() == nil {
				_ = exec.CommandContext(t.Context(), "true", long...).Run() // the last is killed
			}
		})
	}
	dir := t.TempDir()
	for i := range 30 {
		path := filepath.Join(dir, strconv.Itoa(i))
		if err := unpack(program, path); err != nil {
			t.Fatal(err)
		}
		if err := exec.CommandContext(t.Context(), path).Run(); err != nil {
			t.Error(err)
		}
	}
}
