package sentry

import (
	"bytes"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/klauspost/compress/gzip"
)

// TestUnpackedProgramRunsAtOnce starts other processes meanwhile: one that inherits the file while it is written keeps it from being executed.
func TestUnpackedProgramRunsAtOnce(t *testing.T) {
	var packed bytes.Buffer
	zw := gzip.NewWriter(&packed)
	_, err := zw.Write([]byte("#!/bin/sh\nexit\n" + strings.Repeat("#", 1<<18)))
	if err := errors.Join(err, zw.Close()); err != nil {
		t.Fatal(err)
	}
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
		if err := unpack(packed.Bytes(), path); err != nil {
			t.Fatal(err)
		}
		if err := exec.CommandContext(t.Context(), path).Run(); err != nil {
			t.Error(err)
		}
	}
}
