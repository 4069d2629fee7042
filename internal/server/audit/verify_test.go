package audit

import (
	"encoding/json"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// TestVerifyDetectsTampering tampers with the files at random, with the server running or stopped. The report must name the line.
func TestVerifyDetectsTampering(t *testing.T) {
	const lines = 60
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 14))
		dir, heads := t.TempDir(), &memoryHeads{}
		cfg := config(t, dir, heads)
		cfg.MaxBytes = filesKept * 5000 // about 12 lines per file
		l, stop := startLog(t, cfg)
		for i := range lines {
			fill(l, i, 1)
			if err := l.do(t.Context(), l.write); err != nil {
				t.Fatal(err)
			}
		}
		wantIntact(t, l, lines)
		down := random.IntN(2) == 0
		if down {
			stop()
		}
		all := files(t, dir)
		if len(all) < 3 {
			t.Fatalf("%d files", len(all))
		}
		at := random.IntN(len(all))
		text, err := os.ReadFile(all[at])
		if err != nil {
			t.Fatal(err)
		}
		what, changed, first := change(random, string(text), at == len(all)-1)
		if err := os.WriteFile(all[at], []byte(changed), 0o600); err != nil {
			t.Fatal(err)
		}
		if down {
			l, stop = startLog(t, cfg)
		}
		fill(l, lines, random.IntN(3))
		r, err := l.Verify(t.Context())
		head, ok := parse([]byte(strings.SplitN(string(text), "\n", 2)[0]))
		if want := head.line + int64(first); err != nil || !ok || r.Found == 0 || r.Problems[0].Line < want-1 || r.Problems[0].Line > want+1 {
			t.Fatalf("seed %d, %s near line %d, down %v: %+v, %v", seed, what, want, down, r, err)
		}
		if r.Problems[0].Time.IsZero() && r.Problems[0].Line > 1 {
			t.Errorf("seed %d: no time: %+v", seed, r.Problems[0])
		}
		stop()
	}
}

// change returns a modified file, and the first line that differs.
func change(random *rand.Rand, text string, last bool) (what, changed string, first int) {
	lines := slices.DeleteFunc(strings.SplitAfter(text, "\n"), func(s string) bool { return s == "" })
	i := random.IntN(len(lines))
	switch what = []string{"flip", "drop", "insert", "reorder", "cut", "rewrite"}[random.IntN(6)]; what {
	case "flip":
		b := []byte(lines[i])
		b[random.IntN(len(b))] ^= 1 << random.IntN(7)
		lines[i] = string(b)
	case "drop":
		lines = slices.Delete(lines, i, i+1)
	case "insert":
		lines = slices.Insert(lines, i, lines[random.IntN(len(lines))])
	case "reorder":
		i = min(i, len(lines)-2)
		if i < 0 {
			return "drop", "", 0
		}
		lines[i], lines[i+1] = lines[i+1], lines[i]
	case "cut":
		lines[i] = lines[i][:random.IntN(len(lines[i]))]
		lines = lines[:i+1]
	case "rewrite": // change one record and recompute the file's whole chain
		s, _ := parse([]byte(strings.TrimSuffix(lines[0], "\n")))
		at := position{s.line - 1, s.prev}
		var out []byte
		for n, line := range lines {
			var e Entry
			_ = json.Unmarshal([]byte(line), &e)
			if n == i {
				e.Made = "nothing"
			}
			out, at, _ = appendLine(out, at, e.Record)
		}
		return what, string(out), len(lines) - 1 // noticed at the file's end
	}
	return what, strings.Join(lines, ""), i
}

// TestVerifyDetectsMissingFiles removes whole files. Files deleted by the size limit must not be reported.
func TestVerifyDetectsMissingFiles(t *testing.T) {
	dir, heads := t.TempDir(), &memoryHeads{}
	cfg := config(t, dir, heads)
	cfg.MaxBytes = filesKept * 500
	l, _ := startLog(t, cfg)
	l.queue.floods.dailyBytes = 0 // one key fills the log
	const lines = 160
	for i := range lines {
		fill(l, i, 1)
		if err := l.do(t.Context(), l.write); err != nil {
			t.Fatal(err)
		}
	}
	wantIntact(t, l, lines)
	all := files(t, dir)
	r, err := l.Verify(t.Context())
	if err != nil || r.First < 10 || len(all) > filesKept+1 {
		t.Fatalf("%d files from line %d on, %v: want old ones deleted", len(all), r.First, err)
	}
	for _, gone := range []string{all[0], all[1], all[len(all)-1]} {
		if err := os.Rename(gone, gone+".away"); err != nil {
			t.Fatal(err)
		}
		if r, err = l.Verify(t.Context()); err != nil || r.Found == 0 || !strings.Contains(r.Problems[0].What, "missing") {
			t.Errorf("without %s: %+v, %v", gone, r, err)
		}
		if err := os.Rename(gone+".away", gone); err != nil {
			t.Fatal(err)
		}
	}
	wantIntact(t, l, lines)
}

// TestOldRecordsExpire checks that an idle server deletes expired records.
func TestOldRecordsExpire(t *testing.T) {
	dir, heads := t.TempDir(), &memoryHeads{}
	cfg := config(t, dir, heads)
	l, stop := startLog(t, cfg)
	fill(l, 0, 3)
	wantIntact(t, l, 3)
	stop()
	heads.head.Files[0].Since = time.Now().Add(-2 * cfg.MaxAge)
	l, _ = startLog(t, cfg)
	for range 2 {
		if err := l.do(t.Context(), l.expire); err != nil {
			t.Fatal(err)
		}
		l.head.Files[len(l.head.Files)-1].Since = time.Now().Add(-2 * cfg.MaxAge) // simulate the passage of time
	}
	if all := files(t, dir); len(all) != 1 {
		t.Errorf("%v; want one file, without lines", all)
	}
	fill(l, 3, 1)
	wantIntact(t, l, 4)
	if got, err := l.Query(t.Context(), Query{}); err != nil || len(got) != 1 || got[0].Line != 4 {
		t.Errorf("%+v, %v", got, err)
	}
}

// TestOldStore restores an earlier state of the store next to newer files. No lines are lost, and the chain continues.
func TestOldStore(t *testing.T) {
	dir, heads := t.TempDir(), &memoryHeads{}
	l, stop := startLog(t, config(t, dir, heads))
	fill(l, 0, 5)
	stop()
	heads.head = types.AuditHead{}
	l, _ = startLog(t, config(t, dir, heads))
	fill(l, 0, 2)
	wantIntact(t, l, 2)
	if entries, err := os.ReadDir(dir); err != nil || len(entries) != 2 {
		t.Errorf("%v, %v; want the old file moved aside", entries, err)
	}
}

// TestOverlongLineLosesNoRecords inserts an overlong line before a partial line from a crash. No valid line may be truncated.
func TestOverlongLineLosesNoRecords(t *testing.T) {
	dir, heads := t.TempDir(), &memoryHeads{}
	l, stop := startLog(t, config(t, dir, heads))
	fill(l, 0, 5)
	wantIntact(t, l, 5)
	crashed := heads.head
	stop()
	heads.head = crashed
	path := files(t, dir)[0]
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(strings.Repeat("x", 3*maxLine)+"\n"+string(text)+`{"line":6,`), 0o600); err != nil {
		t.Fatal(err)
	}
	l, _ = startLog(t, config(t, dir, heads))
	fill(l, 5, 1)
	r, err := l.Verify(t.Context())
	if err != nil || r.Last != 6 || r.Found == 0 || r.Problems[0].Line != 1 || r.Problems[len(r.Problems)-1].Line > 2 {
		t.Errorf("%+v, %v", r, err)
	}
}
