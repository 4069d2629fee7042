package nvidia

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// emptyELF returns a file that has only a header.
func emptyELF(t *testing.T, class elf.Class) []byte {
	t.Helper()
	ident := [elf.EI_NIDENT]byte{0x7f, 'E', 'L', 'F', byte(class), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)}
	var header any = elf.Header64{Ident: ident, Version: 1}
	if class == elf.ELFCLASS32 {
		header = elf.Header32{Ident: ident, Version: 1}
	}
	raw, err := binary.Append(nil, binary.LittleEndian, header)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

// Debian spreads the libraries over two directories, and desktops also have 32-bit ones.
func TestCopyFindsTheNativeFiles(t *testing.T) {
	d, native := &Driver{Version: "580.1", root: t.TempDir()}, emptyELF(t, elf.ELFCLASS64)
	for name, content := range map[string][]byte{
		"usr/lib/i386-linux-gnu/libcuda.so.580.1":                  emptyELF(t, elf.ELFCLASS32),
		"usr/lib/x86_64-linux-gnu/nvidia/current/libcuda.so.580.1": native,
		"usr/lib/x86_64-linux-gnu/libnvidia-gpucomp.so.580.1":      native,
		"usr/bin/nvidia-smi":              []byte("#!/bin/sh\n"),
		"usr/local/nvidia/bin/nvidia-smi": native,
	} {
		path := filepath.Join(d.root, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	dir := filepath.Join(t.TempDir(), "copy")
	if err := d.copyTo(dir); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"lib64/libcuda.so", "lib64/libnvidia-gpucomp.so.580.1", "bin/nvidia-smi"} {
		if got, err := os.ReadFile(filepath.Join(dir, name)); !bytes.Equal(got, native) {
			t.Errorf("%s: got %q, %v", name, got, err)
		}
	}
}
