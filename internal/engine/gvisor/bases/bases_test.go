package bases

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestMain(m *testing.M) {
	Maybe(func() error { return nil })
	m.Run()
}

func extent(first, end int64, base int) Extent {
	return Extent{Span{first * pageBytes, end * pageBytes}, base}
}

// write stores memory from sources in which each character stands for a page, and '.' for zeros.
func write(t *testing.T, memory []Extent, maxPages int64, sources ...string) (Table, string, error) {
	t.Helper()
	var files []*os.File
	for _, pages := range sources {
		f, err := os.Create(filepath.Join(t.TempDir(), NewName()))
		for _, c := range []byte(strings.ReplaceAll(pages, ".", "\x00")) {
			if err == nil {
				_, err = f.Write(bytes.Repeat([]byte{c}, pageBytes))
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, f)
	}
	dir := t.TempDir()
	w, err := NewWriter(t.Context(), "/proc/self/exe", dir, files)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	table, err := w.Write(memory, maxPages*pageBytes)
	return table, dir, err
}

func TestWriteLinksOnlyBasesInUse(t *testing.T) {
	table, dir, err := write(t, []Extent{extent(0, 3, 2), extent(3, 4, 1), extent(4, 7, 0)}, 3, "xxxxa.bx", "cccc", "dddd")
	if want := []Extent{extent(0, 3, 1), extent(3, 5, 0), extent(6, 7, 0)}; err != nil || len(table.Bases) != 2 || !slices.Equal(table.Extents, want) {
		t.Fatalf("got %+v, %v; want two bases with %v", table, err, want)
	}
	for i, want := range []string{"\x00ca\x00b", "d"} {
		if got, err := os.ReadFile(filepath.Join(dir, table.Bases[i])); err != nil || string(slices.Compact(got)) != want {
			t.Errorf("base %d has other pages than %q: %v", i, want, err)
		}
	}
}

func TestWriteDistrustsTheSentry(t *testing.T) {
	for name, memory := range map[string][]Extent{
		"more than its limit": {extent(0, 4, 0)},
		"unknown base":        {extent(0, 1, 1)},
		"overlap":             {extent(0, 1, 0), extent(0, 1, 0)},
		"negative offset":     {extent(-1, 1, 0)},
		"part of a page":      {{Span: Span{0, 7}}},
	} {
		if table, _, err := write(t, memory, 3, "aaaa"); err == nil {
			t.Errorf("%s: got %+v, want an error", name, table)
		}
	}
}

func TestWriteRejectsFragmentedMemory(t *testing.T) {
	var memory []Extent
	for i := range int64(MaxExtents + 1) {
		memory = append(memory, extent(2*i, 2*i+1, 1))
	}
	if _, _, err := write(t, memory, 0, "a", "b"); !errors.Is(err, ErrFragmented) {
		t.Errorf("got %v", err)
	}
}

// FuzzTable checks that a valid table names only files in its directory, and that Cut covers a span exactly.
func FuzzTable(f *testing.F) {
	f.Add(`{"bases":["base-AAAAAAAAAAAAAAAAAAAAAAAAAA"],"extents":[{"s":0,"e":4096},{"s":8192,"e":65536}]}`, uint16(1), uint16(9000))
	f.Fuzz(func(t *testing.T, text string, start, length uint16) {
		var table Table
		if json.Unmarshal([]byte(text), &table) != nil || table.Check() != nil {
			return
		}
		if strings.ContainsAny(strings.Join(table.Bases, ""), "/.") {
			t.Errorf("accepted the bases %q", table.Bases)
		}
		rest := Span{int64(start), int64(start) + int64(length) + 1}
		Cut(table.Extents, rest, func(part Extent) {
			if part.Start != rest.Start || part.Bytes() <= 0 {
				t.Errorf("part %v of %v", part, rest)
			}
			rest.Start = part.End
		})
		if rest.Bytes() != 0 {
			t.Errorf("%v is not covered", rest)
		}
	})
}

func TestWorkingSetLimit(t *testing.T) {
	var runs []Extent
	for i := range int64(4097) {
		runs = append(runs, extent(2*i, 2*i+1, 0))
	}
	if got := NewWorkingSet(runs[:4096], nil).Pages(); !slices.Equal(got, runs[:4096]) {
		t.Errorf("got %d of 4,096 runs", len(got))
	}
	if got := NewWorkingSet(runs, nil).Pages(); got != nil {
		t.Errorf("got %d of 4,097 runs, want none", len(got))
	}
}

// FuzzWorkingSet checks that accepted runs are valid extents with one encoding, and that Partition loses no page.
func FuzzWorkingSet(f *testing.F) {
	f.Add(NewWorkingSet([]Extent{extent(1, 2, 0), extent(4, 9, 0)}, nil).Runs)
	f.Fuzz(func(t *testing.T, runs []byte) {
		pages := (&WorkingSet{Runs: runs}).Pages()
		if pages != nil && !bytes.Equal(NewWorkingSet(pages, nil).Runs, runs) {
			t.Errorf("%v has another encoding than %x", pages, runs)
		}
		table := []Extent{extent(0, 5, 1), extent(5, 1<<30, 0)}
		inside, outside := Partition(table, pages)
		if Bytes(inside)+Bytes(outside) != Bytes(table) || !slices.Equal(Union(append(inside, outside...)), table) {
			t.Errorf("got the parts %v and %v", inside, outside)
		}
	})
}
