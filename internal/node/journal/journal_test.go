package journal

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	"go.uber.org/goleak"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const mib = 1 << 20

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func small() types.Resources {
	return types.Resources{MilliCPU: 500, MemoryBytes: 512 * mib, DiskBytes: 1024 * mib}
}

func times(r types.Resources, n int64) types.Resources {
	return types.Resources{MilliCPU: r.MilliCPU * n, MemoryBytes: r.MemoryBytes * n, DiskBytes: r.DiskBytes * n}
}

func openAt(tb testing.TB, path string, opt Options) *Journal {
	tb.Helper()
	j, err := Open(tb.Context(), path, opt)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := j.Close(); err != nil {
			tb.Error(err)
		}
	})
	return j
}

func open(tb testing.TB, capacity types.Resources) *Journal {
	tb.Helper()
	return openAt(tb, filepath.Join(tb.TempDir(), "journal.db"), Options{Capacity: capacity})
}

func (j *Journal) newRecord() Record {
	return Record{
		Sandbox: types.Sandbox{
			ID: types.NewSandboxID(j.node), NodeID: j.node, State: types.StateCreating, Generation: 1,
			Resources: small(), StartedAt: time.Now().UTC().Round(0), Metadata: map[string]string{"a": "b"},
			ImageDigest: "sha256:abc",
		},
	}
}

func (r *Record) next(s types.SandboxState) Record {
	n := *r
	n.State = s
	n.Generation++
	return n
}

func change(kind string, r Record) Change {
	return Change{Type: kind, Time: time.Now().UTC().Round(0), Sandbox: r.Sandbox}
}

// verify checks that the totals match the records and that the retained changes have no gap.
func verify(tb testing.TB, j *Journal) {
	tb.Helper()
	recs, err := j.Records(context.Background())
	if err != nil {
		tb.Fatal(err)
	}
	got := j.Totals()
	want := Totals{
		Capacity: got.Capacity, MaxKept: got.MaxKept, Sequence: got.Sequence, Acknowledged: got.Acknowledged, Oldest: got.Oldest, Version: got.Version,
	}
	for i := range recs {
		want.count(&recs[i], 1)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		tb.Errorf("totals differ from the records (-records +totals):\n%s", diff)
	}
	if !got.Allocated.Resources.Fits(got.Capacity) {
		tb.Errorf("allocated %+v exceeds capacity %+v", got.Allocated.Resources, got.Capacity)
	}
	var n, lo, hi int64
	err = j.conn.QueryRowContext(context.Background(),
		"SELECT count(*), coalesce(min(sequence), 0), coalesce(max(sequence), 0) FROM changes").Scan(&n, &lo, &hi)
	if err != nil {
		tb.Fatal(err)
	}
	if n > 0 && (hi-lo+1 != n || hi != got.Sequence || lo != got.Oldest) {
		tb.Errorf("changes %d to %d are %d entries; the totals have %d to %d", lo, hi, n, got.Oldest, got.Sequence)
	}
	if n == 0 && got.Oldest != got.Sequence+1 {
		tb.Errorf("no changes, but the totals have %d to %d", got.Oldest, got.Sequence)
	}
}

func TestRecordLifecycle(t *testing.T) {
	ctx := t.Context()
	path := filepath.Join(t.TempDir(), "journal.db")
	opt := Options{Capacity: times(small(), 2)}
	j := openAt(t, path, opt)
	r := j.newRecord()
	if _, _, err := j.Admit(ctx, r); err != nil {
		t.Fatal(err)
	}
	created := change("created", r)
	r = r.next(types.StateRunning)
	r.Append(Line{Time: created.Time, Level: "info", Message: "started"})
	started := change("started", r)
	r, err := j.Put(ctx, r, created, started)
	if err != nil {
		t.Fatal(err)
	}
	if r.Last.Sequence != 2 || r.Last.Type != "started" {
		t.Errorf("mark = %+v, want 2 started", r.Last)
	}
	if got := j.Totals().Allocated; got != (Amount{small(), 1}) {
		t.Errorf("allocated = %+v", got)
	}
	verify(t, j)
	node := j.NodeID()
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}

	j = openAt(t, path, opt)
	if j.NodeID() != node {
		t.Errorf("node id changed from %s to %s", node, j.NodeID())
	}
	recs, err := j.Records(ctx)
	if diff := cmp.Diff([]Record{r}, recs, cmpopts.EquateComparable(r.Network)); err != nil || diff != "" {
		t.Fatalf("records after opening again: %v\n%s", err, diff)
	}
	created.Sequence, started.Sequence = 1, 2
	changes, complete, err := j.Changes(ctx, 0, 10)
	if diff := cmp.Diff([]Change{created, started}, changes); err != nil || !complete || diff != "" {
		t.Errorf("changes: complete %v, %v\n%s", complete, err, diff)
	}
	if r, err = j.Put(ctx, r.next(types.StateDeleted), change("killed", r)); err != nil {
		t.Fatal(err)
	}
	if got := j.Totals().Allocated; got != (Amount{}) {
		t.Errorf("a stopped sandbox has %+v allocated", got)
	}
	if err := j.Forget(ctx, r.ID, "unknown"); err != nil {
		t.Fatal(err)
	}
	verify(t, j)
}

// TestProvideDisk checks that a start, a claim and a resume each report the disks of the sandboxes that can write.
func TestProvideDisk(t *testing.T) {
	var got []int64
	opt := Options{Capacity: times(small(), 4), ProvideDisk: func(bytes int64) { got = append(got, bytes/small().DiskBytes) }}
	j := openAt(t, filepath.Join(t.TempDir(), "journal.db"), opt)
	must := func(r Record, err error) Record {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	admit := func(warm bool) Record {
		r := j.newRecord()
		r.Warm = warm
		r, _, err := j.Admit(t.Context(), r)
		return must(r, err)
	}
	warm, r := admit(true), admit(false)
	warm.Warm = false
	must(j.Put(t.Context(), warm.next(types.StateRunning)))
	for _, s := range []types.SandboxState{types.StateRunning, types.StatePausing, types.StatePaused} {
		r = must(j.Put(t.Context(), r.next(s)))
	}
	must(j.Readmit(t.Context(), r.next(types.StateResuming)))
	if diff := cmp.Diff([]int64{1, 2, 2}, got); diff != "" {
		t.Errorf("disks (-want +got):\n%s", diff)
	}
}

func TestPutRejectsInvalidUpdates(t *testing.T) {
	ctx := t.Context()
	j := open(t, times(small(), 2))
	r := j.newRecord()
	if _, err := j.Put(ctx, r); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("put of an unknown sandbox: %v", err)
	}
	if _, _, err := j.Admit(ctx, r); err != nil {
		t.Fatal(err)
	}
	larger, warm := r, r
	larger.Resources.MilliCPU++
	warm.Warm = true
	ended := r.next(types.StateFailed)
	for name, c := range map[string]struct {
		r    Record
		kind error
	}{
		"other size": {larger, errdefs.ErrInvalid},
		"warm again": {warm, errdefs.ErrInvalid},
		"bad state":  {r.next(types.StatePaused), errdefs.ErrConflict},
	} {
		if _, err := j.Put(ctx, c.r); !errors.Is(err, c.kind) {
			t.Errorf("%s: %v, want %v", name, err, c.kind)
		}
	}
	if _, err := j.Put(ctx, ended, change("failed", ended)); err != nil {
		t.Fatal(err)
	}
	if _, err := j.Put(ctx, r); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("put of an older generation: %v", err)
	}
	verify(t, j)
}

func TestAdmitRejections(t *testing.T) {
	ctx := t.Context()
	j := openAt(t, filepath.Join(t.TempDir(), "j.db"), Options{Capacity: times(small(), 2), MaxSandboxes: 2})
	first := j.newRecord()
	first.IdempotencyKey = "key"
	if _, earlier, err := j.Admit(ctx, first); err != nil || earlier {
		t.Fatal(earlier, err)
	}
	again := j.newRecord()
	again.IdempotencyKey = "key"
	got, earlier, err := j.Admit(ctx, again)
	if err != nil || !earlier || got.ID != first.ID {
		t.Errorf("same key: %s, earlier %v, %v; want %s", got.ID, earlier, err, first.ID)
	}
	if _, _, err := j.Admit(ctx, first.next(types.StateRunning)); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("admit a running sandbox: %v", err)
	}
	same := first
	same.IdempotencyKey = ""
	if _, _, err := j.Admit(ctx, same); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("admit the same id: %v", err)
	}
	large := j.newRecord()
	large.Resources.MemoryBytes = 3 << 30
	large.Resources.MilliCPU = 600
	_, _, err = j.Admit(ctx, large)
	want := "no capacity for sandbox " + string(large.ID) + ": memory: 3 GiB requested, 512 MiB of 1 GiB free (setting overcommit-memory); " +
		"CPU: 0.60 cores requested, 0.50 cores of 1.00 cores free (setting overcommit-cpu); 1 sandboxes are allocated, 0 of them warm"
	if !errors.Is(err, errdefs.ErrExhausted) || err.Error() != want {
		t.Errorf("too large:\n%v\nwant\n%s", err, want)
	}
	overflow := j.newRecord()
	overflow.Resources.MemoryBytes = 1<<63 - 1
	if _, _, err := j.Admit(ctx, overflow); !errors.Is(err, errdefs.ErrExhausted) {
		t.Errorf("admit with MaxInt64 bytes of memory: %v", err)
	}
	tiny := j.newRecord()
	tiny.Resources = types.Resources{MilliCPU: 1, MemoryBytes: 1}
	if _, _, err := j.Admit(ctx, tiny); err != nil {
		t.Fatal(err)
	}
	tiny.ID = types.NewSandboxID(j.node)
	if _, _, err := j.Admit(ctx, tiny); !errors.Is(err, errdefs.ErrExhausted) || !strings.Contains(err.Error(), "2 of at most 2") {
		t.Errorf("too many: %v", err)
	}
	verify(t, j)
}

// TestNeverOverCapacity has many goroutines admit, run and stop sandboxes, and checks the totals after each admission.
func TestNeverOverCapacity(t *testing.T) {
	ctx := t.Context()
	const room = 7
	path := filepath.Join(t.TempDir(), "journal.db")
	opt := Options{Capacity: times(small(), room)}
	j := openAt(t, path, opt)
	var wg sync.WaitGroup
	var admitted atomic.Int64
	defer func() {
		if n := admitted.Load(); n <= room || n == 12*40 {
			t.Errorf("%d admissions succeeded, want more than fit at once, but not all", n)
		}
	}()
	for seed := range uint64(12) {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(seed, 1))
			var mine []Record
			for range 40 {
				r := j.newRecord()
				r.Warm = rng.IntN(3) == 0
				r.Resources.MemoryBytes = 256*mib + rng.Int64N(512*mib)
				_, _, err := j.Admit(ctx, r)
				if err == nil {
					admitted.Add(1)
					mine = append(mine, r)
				} else if !errors.Is(err, errdefs.ErrExhausted) {
					t.Error(err)
				}
				if l := j.Totals(); !l.Allocated.Resources.Fits(l.Capacity) {
					t.Errorf("allocated %+v of %+v", l.Allocated, l.Capacity)
				}
				if len(mine) == 0 || rng.IntN(2) == 0 {
					continue
				}
				i := rng.IntN(len(mine))
				next := mine[i].next(types.StateDeleted)
				if rng.IntN(3) == 0 && mine[i].State == types.StateCreating {
					next = mine[i].next(types.StateRunning)
					next.Warm = false
				}
				if mine[i], err = j.Put(ctx, next, change("x", next)); err != nil {
					t.Error(err)
				}
				if next.State.Ended() {
					mine = append(mine[:i], mine[i+1:]...)
				}
			}
		})
	}
	wg.Wait()
	verify(t, j)
	before := j.Totals()
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	j = openAt(t, path, opt)
	if diff := cmp.Diff(before, j.Totals(), cmpopts.IgnoreFields(Totals{}, "Version")); diff != "" {
		t.Errorf("the totals changed after reopening:\n%s", diff)
	}
}

func TestOutbox(t *testing.T) {
	ctx := t.Context()
	path := filepath.Join(t.TempDir(), "journal.db")
	opt := Options{Capacity: small(), MaxChanges: 5}
	j := openAt(t, path, opt)
	r := j.newRecord()
	if _, _, err := j.Admit(ctx, r); err != nil {
		t.Fatal(err)
	}
	put := func(n int) {
		t.Helper()
		for range n {
			r.Generation++
			if _, err := j.Put(ctx, r, change("timeout_set", r)); err != nil {
				t.Fatal(err)
			}
		}
	}
	expect := func(t *testing.T, after int64, want string) {
		t.Helper()
		cs, complete, err := j.Changes(ctx, after, 3)
		if err != nil {
			t.Fatal(err)
		}
		parts := []string{strconv.FormatBool(complete)}
		for _, c := range cs {
			parts = append(parts, strconv.FormatInt(c.Sequence, 10))
		}
		got := strings.Join(parts, " ")
		if got != want {
			t.Errorf("changes after %d: %s, want %s", after, got, want)
		}
		verify(t, j)
	}
	ack := func(n int64) {
		t.Helper()
		if err := j.Acknowledge(ctx, n); err != nil {
			t.Fatal(err)
		}
	}
	reopen := func() {
		t.Helper()
		if err := j.Close(); err != nil {
			t.Fatal(err)
		}
		j = openAt(t, path, opt)
	}
	for _, step := range []struct {
		name string
		do   func()
		want map[int64]string
	}{
		{"changes are paginated", func() { put(4) }, map[int64]string{0: "true 1 2 3", 3: "true 4", 4: "true"}},
		{"an unissued sequence number is incomplete", func() {}, map[int64]string{5: "false"}},
		{"acked changes are dropped", func() { ack(2) }, map[int64]string{2: "true 3 4", 1: "false"}},
		{"a late acknowledgment has no effect, and overflow drops the oldest", func() { ack(1); put(6) }, map[int64]string{2: "false", 5: "true 6 7 8"}},
		{"all are acknowledged", func() { ack(10) }, map[int64]string{10: "true"}},
		{"the server's sequence number is ahead", func() { ack(50); put(1) }, map[int64]string{50: "true 51"}},
		{"changes survive a restart", reopen, map[int64]string{50: "true 51"}},
		{"so do their numbers", func() { ack(51); reopen(); put(1) }, map[int64]string{51: "true 52"}},
	} {
		step.do()
		t.Run(step.name, func(t *testing.T) {
			for after, want := range step.want {
				expect(t, after, want)
			}
		})
	}
}

func TestImages(t *testing.T) {
	ctx := t.Context()
	j := open(t, small())
	im := Image{Digest: "sha256:1", TemplateID: "t", Bytes: 5, BuiltAt: time.Now().UTC().Round(0)}
	for range 2 {
		if err := j.PutImage(ctx, im); err != nil {
			t.Fatal(err)
		}
	}
	im.Templates = []types.TemplateID{"t"}
	got, err := j.Images(ctx)
	if diff := cmp.Diff([]Image{im}, got); err != nil || diff != "" {
		t.Errorf("images: %v\n%s", err, diff)
	}
	for range 2 {
		if err := j.RemoveImage(ctx, im.Digest); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := j.Images(ctx); err != nil || len(got) != 0 {
		t.Errorf("images: %v, %v", got, err)
	}
}

func TestOneProcessAtATime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal.db")
	openAt(t, path, Options{})
	if _, err := Open(t.Context(), path, Options{}); !errors.Is(err, errdefs.ErrConflict) {
		t.Errorf("second open: %v, want a conflict", err)
	}
}

func TestNewerSchema(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal.db")
	j := openAt(t, path, Options{})
	if _, err := j.conn.ExecContext(t.Context(), "PRAGMA user_version = 99"); err != nil {
		t.Fatal(err)
	}
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(t.Context(), path, Options{}); !errors.Is(err, errdefs.ErrUnsupported) {
		t.Errorf("open of a newer file: %v", err)
	}
}

func TestClosed(t *testing.T) {
	j := open(t, small())
	if err := j.Close(); err != nil {
		t.Fatal(err)
	}
	if _, _, err := j.Admit(t.Context(), j.newRecord()); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("admit: %v", err)
	}
	if _, err := j.Records(t.Context()); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("records: %v", err)
	}
}

func TestLinesAreBounded(t *testing.T) {
	var r Record
	for i := range 3 * maxLines {
		r.Append(Line{Message: strconv.Itoa(i)})
	}
	if len(r.Lines) != maxLines || r.Lines[maxLines-1].Message != strconv.Itoa(3*maxLines-1) {
		t.Errorf("%d lines, last %q", len(r.Lines), r.Lines[len(r.Lines)-1].Message)
	}
}

// TestReserve checks that the journal preallocates disk space, even after it is reopened.
func TestReserve(t *testing.T) {
	path := filepath.Join(t.TempDir(), "j.db")
	for range 2 {
		j := openAt(t, path, Options{Capacity: small()})
		if err := j.Close(); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{path, path + "-wal"} {
			info, err := os.Stat(name)
			if err != nil {
				t.Fatal(err)
			}
			if info.Size() < reserveBytes {
				t.Errorf("%s has %d bytes, want %d or more", name, info.Size(), reserveBytes)
			}
		}
	}
}
