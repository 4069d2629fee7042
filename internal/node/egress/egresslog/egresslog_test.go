package egresslog

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func open(t *testing.T) (*Dir, string) {
	t.Helper()
	path := t.TempDir()
	d, err := Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(d.Close)
	return d, path
}

func read(t *testing.T, d *Dir, id types.SandboxID, after time.Time, limit int) []types.EgressEntry {
	t.Helper()
	entries, err := d.Read(id, after, limit)
	if err != nil {
		t.Fatal(err)
	}
	return entries
}

// TestPages writes all entries at one instant, and enough of them to replace the files twice.
func TestPages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := open(t)
		w := d.Writer("box")
		defer w.Close()
		const total = 1500
		for i := range uint16(total) {
			w.Append(types.EgressEntry{Port: i, Name: strings.Repeat("x", 2000)})
		}
		var all []types.EgressEntry
		for page := read(t, d, "box", time.Time{}, 400); len(page) > 0; page = read(t, d, "box", all[len(all)-1].Time, 400) {
			all = append(all, page...)
		}
		if size := len(all) * 2000; size < fileBytes*9/10 || size > 2*fileBytes {
			t.Errorf("%d entries remain, want between one and two files", len(all))
		}
		for i, e := range all {
			if want := total - len(all) + i; int(e.Port) != want {
				t.Fatalf("entry %d is number %d, want %d", i, e.Port, want)
			}
		}
	})
}

func TestSkippedEntriesAreCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := open(t)
		w := d.Writer("box")
		for range burstEntries + 7 {
			w.Append(types.EgressEntry{})
		}
		w.Close()
		<-time.After(time.Second)
		w.Append(types.EgressEntry{Name: "later"})
		all := read(t, d, "box", time.Time{}, types.MaxEgressEntries)
		if last := all[len(all)-1]; len(all) != burstEntries+1 || last.Name != "later" || last.Skipped != 7 {
			t.Errorf("%d entries, the last is %+v", len(all), last)
		}
	})
}

func TestPrune(t *testing.T) {
	d, path := open(t)
	for _, name := range []string{"kept" + current, "gone" + current, "gone" + previous} {
		if err := os.WriteFile(filepath.Join(path, name), []byte(`{"time":"2026-01-01T00:00:00Z"}`+"\n"+`{"time":"20`), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := d.Prune(func(id types.SandboxID) bool { return id == "kept" }); err != nil {
		t.Fatal(err)
	}
	if kept, gone := read(t, d, "kept", time.Time{}, 10), read(t, d, "gone", time.Time{}, 10); len(kept) != 1 || len(gone) != 0 {
		t.Errorf("%d and %d entries, want 1 complete one and none", len(kept), len(gone))
	}
}
