package collect

import (
	"archive/zip"
	"bytes"
	"context"
	"io"
	"io/fs"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/server/guestio"
)

// fakeGuest has the same entries in every directory. Each file contains "data".
type fakeGuest []guestio.Entry

func (fakeGuest) Stat(context.Context, string) (guestio.Entry, error) {
	return guestio.Entry{Kind: "directory"}, nil
}

func (g fakeGuest) List(_ context.Context, dir string) (string, []guestio.Entry, error) {
	return dir, g, nil
}

func (fakeGuest) Read(context.Context, string, http.Header) (*http.Response, error) {
	return &http.Response{Body: io.NopCloser(strings.NewReader("data"))}, nil
}

func collected(t *testing.T, folder string, g fakeGuest) (files []string, problems string) {
	t.Helper()
	var out bytes.Buffer
	a := New(&out)
	a.Add(t.Context(), folder, g, "work")
	if err := a.Close(); err != nil {
		t.Fatal(err)
	}
	r, err := zip.NewReader(bytes.NewReader(out.Bytes()), int64(out.Len()))
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range r.File {
		files = append(files, f.Name)
	}
	text, _ := fs.ReadFile(r, client.CollectProblemsFile) // a complete archive has none
	return files, string(text)
}

func TestNamesAreSafeAndOmissionsAreReported(t *testing.T) {
	files, problems := collected(t, "1 A/B", fakeGuest{
		{Name: "Ü.txt", Size: 4},
		{Name: "ü.txt"},
		{Name: `..\x`},
		{Name: "nul.c"},
		{Name: "key", Kind: "link"},
		{Name: "big", Size: maxBytes},
		{Name: "short", Size: 5},
	})
	if want := []string{"1 A_B/", "1 A_B/Ü.txt", "1 A_B/2_ü.txt", "1 A_B/.._x", "1 A_B/_nul.c", "1 A_B/short", "PROBLEMS.txt"}; !slices.Equal(files, want) {
		t.Errorf("files %q; want %q", files, want)
	}
	for _, want := range []string{"work/key: skipped", "work/big: skipped", "work/short: incomplete"} {
		if !strings.Contains(problems, want) {
			t.Errorf("%q lacks %q", problems, want)
		}
	}
}

func TestEndlessTreeStopsAtTheLimit(t *testing.T) {
	long := strings.Repeat("a", 50)
	files, problems := collected(t, "1", fakeGuest{{Name: long, Kind: "directory"}, {Name: long + "b", Kind: "directory"}})
	if len(files) > maxEntries+1 || !strings.Contains(problems, "stopped after") || strings.Count(problems, "\n") > maxProblems+1 {
		t.Errorf("%d files, %d bytes of problems", len(files), len(problems))
	}
}

func FuzzSafeName(f *testing.F) {
	for _, seed := range []string{"", "..", "../x", `C:\x`, "a\xff", ".. "} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, name string) {
		got := safeName(name)
		if !fs.ValidPath(got) || strings.ContainsAny(got, "/\\:\x00") || strings.Trim(got, ". ") == "" || len(got) > 255 {
			t.Errorf("%q became %q", name, got)
		}
	})
}

func TestArchiveWithoutWorkIsAnError(t *testing.T) {
	for participants, want := range map[int]string{0: "there are no participants", 2: "1: EOF; 2: EOF", 9: "3: EOF; and 6 more"} {
		var out bytes.Buffer
		a := New(&out)
		for i := range participants {
			a.Report(strconv.Itoa(i+1), io.EOF)
		}
		if err := a.Close(); err == nil || !strings.Contains(err.Error(), want) || out.Len() > 0 {
			t.Errorf("%d participants: %d bytes, %v; want no bytes and %q", participants, out.Len(), err, want)
		}
	}
}

func TestProblemsAreInParticipantOrder(t *testing.T) {
	var out bytes.Buffer
	a := New(&out)
	a.Add(t.Context(), "3", fakeGuest{}, "work")
	for _, folder := range []string{"10 Ada", "2 Zoe", "1"} {
		a.Report(folder, io.EOF)
	}
	if err := a.Close(); err != nil || !strings.Contains(out.String(), "1: EOF\n2 Zoe: EOF\n10 Ada: EOF\n") { // the list is not compressed
		t.Errorf("%q, %v", out.String(), err)
	}
}
