package catalog

import (
	"crypto/sha256"
	"crypto/sha512"
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestChecksumFormats(t *testing.T) {
	short, long := sha256.Sum256([]byte("disk")), sha512.Sum512([]byte("disk"))
	for _, list := range []string{
		fmt.Sprintf("%x  a.img.json\n%x  a.img\n", sha256.Sum256(nil), long),
		fmt.Sprintf("%X *a.img\r\n", short),
		fmt.Sprintf("# a.img: 4 bytes\nSHA256 (a.img) = %x", short),
	} {
		v, err := NewVerifier(list, "a.img")
		if err != nil {
			t.Fatalf("%q: %v", list, err)
		}
		if v.Check() == nil {
			t.Errorf("%q: accepted an empty file", list)
		}
		if _, err := io.WriteString(v, "disk"); err != nil || v.Check() != nil {
			t.Errorf("%q: %v, %v", list, err, v.Check())
		}
	}
}

func TestEntriesUseHTTPS(t *testing.T) {
	for _, e := range All() {
		if found, err := Find(e.Name); err != nil || found != e || !strings.HasPrefix(e.Checksums, "https://") {
			t.Errorf("%+v: %v", e, err)
		}
	}
}

func FuzzNewVerifier(f *testing.F) {
	f.Add(fmt.Sprintf("SHA256 (a) = %x\n%[1]x *b", sha256.Sum256(nil)), "b")
	f.Fuzz(func(t *testing.T, list, file string) {
		if v, err := NewVerifier(list, file); err == nil && (len(v.want) != v.Size() || !strings.Contains(list, file)) {
			t.Errorf("checksum %x for %q", v.want, file)
		}
	})
}
