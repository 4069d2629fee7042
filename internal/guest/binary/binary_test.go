package binary

import (
	"bytes"
	"compress/gzip"
	"debug/elf"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

func TestRead(t *testing.T) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	if _, err := z.Write([]byte("packed")); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	files := fstest.MapFS{
		"bin/cloister-guest-amd64":    {Data: []byte("plain")},
		"bin/cloister-guest-arm64.gz": {Data: packed.Bytes()},
		"bin/cloister-guest-bad.gz":   {Data: []byte("x")},
	}
	for arch, want := range map[string]string{"amd64": "plain", "arm64": "packed"} {
		if got, err := read(files, arch); err != nil || string(got) != want {
			t.Errorf("%s: %q, %v; want %q", arch, got, err, want)
		}
	}
	for arch, want := range map[string]string{"bad": "unpack", "riscv64": "not exist"} {
		if _, err := read(files, arch); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", arch, err, want)
		}
	}
}

// A binary without an embedded agent uses itself as the agent, stripped of the parts that are not loaded at run time.
func TestSelf(t *testing.T) {
	exe, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	got, err := self(exe)
	if isDynamic(t, exe) { // as with the race detector
		if !errors.Is(err, errDynamic) {
			t.Errorf("got %v, want %v", err, errDynamic)
		}
		return
	}
	if err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(t.TempDir(), "agent")
	if err := os.WriteFile(program, got, 0o700); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), program, "-test.list=^TestSelf$").CombinedOutput()
	if err != nil || string(out) != "TestSelf\n" {
		t.Errorf("the stripped binary printed %q, %v", out, err)
	}
	if whole, err := os.Stat(exe); err != nil || int64(len(got)) >= whole.Size() {
		t.Errorf("%d bytes of %v, %v: want fewer", len(got), whole, err)
	}
}

func isDynamic(t *testing.T, path string) bool {
	t.Helper()
	f, err := elf.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	return f.Section(".interp") != nil
}

func TestBytes(t *testing.T) {
	if got, err := Bytes(); err != nil || !bytes.HasPrefix(got, []byte("\x7fELF")) {
		t.Errorf("not an executable: %.16q, %v", got, err)
	}
}
