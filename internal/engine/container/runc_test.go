package container

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// onlyProgram makes a shell script the only program in PATH.
func onlyProgram(t *testing.T, name, script string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte("#!/bin/sh\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", filepath.Dir(path))
}

// RHEL 10 has no runc package.
func TestHostWithOnlyCrunGetsARemedy(t *testing.T) {
	for _, name := range []string{"crun", "runc"} {
		onlyProgram(t, name, "echo crun version 1.21")
		if _, err := findRunc(t.Context()); err == nil || !strings.Contains(err.Error(), "opencontainers/runc/releases") {
			t.Errorf("crun as %s: got %v, want the address of runc's binary", name, err)
		}
	}
}
