package sentry

import (
	"bytes"
	"crypto/sha256"
	"debug/elf"
	enc "encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// fakeSentry returns an ELF file that contains only Go's build information. Builds of one version differ by name.
func fakeSentry(t *testing.T, version, arch, name string) []byte {
	t.Helper()
	frame := strings.Repeat("-", 16)
	info := append([]byte("\xff Go buildinf:\x08\x02"), make([]byte, 16)...)
	for _, text := range []string{"go1.26", frame + "path\t" + name + "\ndep\t" + gvisorModule + "\t" + version + "\t\nbuild\tGOARCH=" + arch + "\n" + frame} {
		info = append(enc.AppendUvarint(info, uint64(len(text))), text...)
	}
	info = append(info, make([]byte, 16)...)
	const header, prog, section, names = 64, 56, 64, "\x00.go.buildinfo\x00"
	size := uint64(len(info))
	var file bytes.Buffer
	for _, part := range []any{
		elf.Header64{Ident: [16]byte{0x7f, 'E', 'L', 'F', 2, 1, 1}, Version: 1, Phoff: header, Phentsize: prog, Phnum: 1, Shoff: header + prog + size, Shentsize: section, Shnum: 2, Shstrndx: 1},
		elf.Prog64{Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_W), Off: header + prog, Vaddr: 4096, Filesz: uint64(len(info)), Memsz: uint64(len(info))},
		info,
		elf.Section64{Name: 1, Type: uint32(elf.SHT_PROGBITS), Addr: 4096, Off: header + prog, Size: size},
		elf.Section64{Type: uint32(elf.SHT_STRTAB), Off: header + prog + size + 2*section, Size: uint64(len(names))},
		[]byte(names),
	} {
		if err := enc.Write(&file, enc.LittleEndian, part); err != nil {
			t.Fatal(err)
		}
	}
	return file.Bytes()
}

func digestOf(raw []byte) string { return fmt.Sprintf("%x", sha256.Sum256(raw)) }

func TestAddAcceptsOnlyTrustedSentries(t *testing.T) {
	good, foreign := fakeSentry(t, "v1", runtime.GOARCH, "release"), fakeSentry(t, "v1", "mips", "release")
	dir := t.TempDir()
	s := NewStore(dir, "")
	if err := s.Add("v1", bytes.NewReader(good)); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("before a server has sent digests: got %v, want ErrConflict", err)
	}
	s.Trust([]string{digestOf(good), digestOf(foreign)})
	for name, tt := range map[string]struct {
		version string
		raw     []byte
	}{
		"another build":        {"v1", fakeSentry(t, "v1", runtime.GOARCH, "private")},
		"truncated":            {"v1", good[:len(good)-1]},
		"another version":      {"v2", good},
		"another architecture": {"v1", foreign},
	} {
		if err := s.Add(tt.version, bytes.NewReader(tt.raw)); !errors.Is(err, errdefs.ErrConflict) {
			t.Errorf("%s: got %v, want ErrConflict", name, err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Fatalf("rejected binaries left %v, %v", left, err)
	}
	if _, err := s.Path("v1"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("a missing version: got %v, want ErrNotFound", err)
	}
	if err := s.Add("v1", bytes.NewReader(good)); err != nil {
		t.Fatal(err)
	}
	if path, err := NewStore(dir, "").Path("v1"); err != nil || path != pathOf(dir, digestOf(good)) {
		t.Errorf("after a restart: got %q, %v", path, err)
	}
}

func TestSweepKeepsOneSentryPerNeededVersion(t *testing.T) {
	dir := t.TempDir()
	for i, name := range []string{"v3-current", "v1-old", "v1-new", "v2-only", "v3-rolled-back"} {
		path, added := filepath.Join(dir, prefix+name), time.Unix(int64(i), 0)
		if err := errors.Join(os.WriteFile(path, fakeSentry(t, name[:2], runtime.GOARCH, name), 0o600), os.Chtimes(path, added, added)); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(
		os.WriteFile(filepath.Join(dir, prefix+"unreadable"), nil, 0o600), os.WriteFile(filepath.Join(dir, "other"), fakeSentry(t, "v1", runtime.GOARCH, "other"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	s := NewStore(dir, filepath.Join(dir, prefix+"v3-current"))
	sweep := func(needed string, want ...string) {
		t.Helper()
		deleted, err := s.Sweep(func(version string) bool { return strings.Contains(needed, version) })
		for i := range deleted {
			deleted[i] = strings.TrimPrefix(filepath.Base(deleted[i]), prefix)
		}
		if slices.Sort(deleted); err != nil || !slices.Equal(deleted, want) {
			t.Errorf("with %q needed: deleted %v, %v; want %v", needed, deleted, err, want)
		}
	}
	sweep("v1 v3")
	sweep("v1 v2 v3", "v1-old", "v3-rolled-back")
	sweep("")
	if _, err := s.Path("v1"); err != nil { // a start is about to use it
		t.Error(err)
	}
	sweep("", "v2-only")
	sweep("", "v1-new")
	if left, err := os.ReadDir(dir); err != nil || len(left) != 3 {
		t.Errorf("left %v, %v; want the current sentry and the two other files", left, err)
	}
}

// TestObsoleteSentryIsNeverChosen stores the sentry of 0.2 after that of 0.3, as a downgrade does.
func TestObsoleteSentryIsNeverChosen(t *testing.T) {
	dir := t.TempDir()
	store := func(name, contains string, added int64) string {
		t.Helper()
		path := filepath.Join(dir, prefix+name)
		if err := errors.Join(os.WriteFile(path, fakeSentry(t, types.FirstGVisor, runtime.GOARCH, contains), 0o600), os.Chtimes(path, time.Time{}, time.Unix(added, 0))); err != nil {
			t.Fatal(err)
		}
		return path
	}
	s := NewStore(dir, "")
	if s.Has(types.FirstGVisor) {
		t.Error("an empty store has a sentry")
	}
	obsolete := store("0.2", "old", 2)
	if !s.Has(types.FirstGVisor) {
		t.Error("Has overlooks an obsolete sentry")
	}
	if path, err := s.Path(types.FirstGVisor); path == obsolete || (err == nil) != (FirstDigest() != "") {
		t.Errorf("with only the sentry of 0.2: got %q, %v; want the embedded one or an error", path, err)
	}
	store("0.3", mappedPackage, 1)
	for range 2 {
		if _, err := s.Sweep(func(string) bool { return true }); err != nil {
			t.Fatal(err)
		}
	}
	if path, err := s.Path(types.FirstGVisor); err != nil || path == obsolete {
		t.Errorf("with the sentry of 0.3, after a sweep: got %q, %v", path, err)
	}
}
