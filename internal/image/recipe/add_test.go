package recipe

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"testing"
)

func gzipped(t *testing.T, text string) string {
	t.Helper()
	var out bytes.Buffer
	z := gzip.NewWriter(&out)
	if _, err := io.WriteString(z, text); errors.Join(err, z.Close()) != nil {
		t.Fatal("cannot compress")
	}
	return out.String()
}

// tarball returns an uncompressed archive with one empty file.
func tarball(t *testing.T) string {
	t.Helper()
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	if err := errors.Join(w.WriteHeader(&tar.Header{Name: "f"}), w.Close()); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestAddDetectsArchivesByContent(t *testing.T) {
	for _, tc := range []struct{ name, content, flag, want string }{
		{"a.tar.gz", gzipped(t, tarball(t)), "", Unpack},
		{"a.tar.gz", gzipped(t, tarball(t)), "--unpack=true ", Unpack},
		{"a.tar.gz", gzipped(t, tarball(t)), "--unpack=false ", Copy},
		{"A.TAR.GZ", gzipped(t, tarball(t)), "", Unpack},
		{"pkg.crate", gzipped(t, tarball(t)), "", Unpack},
		{"plain", tarball(t), "", Unpack},
		{"text.tar.gz", gzipped(t, "text"), "", Copy},
		{"empty.tar", "", "", Copy},
	} {
		d, err := ParseDockerfile([]byte("FROM a\nADD "+tc.flag+tc.name+" /x\n"), Options{})
		if err != nil {
			t.Fatal(err)
		}
		s, err := tree(t, map[string]string{tc.name: tc.content}).Select(d.Steps[2].Source)
		if err != nil || d.Steps[2].With(s, "").Type != tc.want {
			t.Errorf("ADD %s%s: got %v, %v; want %s", tc.flag, tc.name, s, err, tc.want)
		}
	}
}

func TestAddDetectsListedArchivesByName(t *testing.T) {
	c, err := ListContext([]string{"A.TAR.GZ", "b.tar", "c.gz"}, "", t.Context().Err)
	if err != nil {
		t.Fatal(err)
	}
	if s, err := c.Select(&Source{Path: "*", Add: true}); err != nil || len(s.archives) != 2 {
		t.Errorf("got %+v, %v; want two archives", s, err)
	}
}
