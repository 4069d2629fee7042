package bases

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// ErrFragmented means that a guest's memory has more than MaxExtents runs of nonzero pages.
var ErrFragmented = errors.New("the guest's memory is too fragmented for bases")

// Writer writes the bases of one checkpoint. It trusts neither the sentry's memory file nor its extents.
type Writer struct {
	dir string
	// sources are the sentry's memory file and then the guest's bases.
	sources []*os.File
	out     *os.File
	copier  *copier
}

// NewWriter creates a new base in dir. sources are the sentry's memory file and then the guest's bases. It takes them over, also after an
// error. program is a binary that calls Maybe. The caller must call Close.
func NewWriter(ctx context.Context, program, dir string, sources []*os.File) (*Writer, error) {
	w := &Writer{dir: dir, sources: sources}
	var err error
	if w.out, err = os.OpenFile(filepath.Join(dir, NewName()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o400); err == nil { //nolint:gosec // the caller's directory
		w.copier, err = startCopier(ctx, program, w.out, sources)
	}
	if err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

// Close releases the process and the files.
func (w *Writer) Close() {
	if w.copier != nil {
		w.copier.stop()
	}
	closefds.All(append(w.sources, w.out))
}

// Write stores a guest's private memory, whose extents have the index of a source as their base. It links the bases that are worth it, and
// copies at most maxBytes of other pages into the new base, which it flushes. Errors: ErrFragmented.
func (w *Writer) Write(memory []Extent, maxBytes int64) (Table, error) {
	if err := checkExtents(memory, len(w.sources)); err != nil {
		return Table{}, fmt.Errorf("the sentry's response: %w", err)
	}
	t, job := Table{Bases: []string{filepath.Base(w.out.Name())}}, copyJob{MaxBytes: maxBytes}
	linked := w.link(&t, memory)
	for _, e := range memory {
		if index := linked[e.Base]; index > 0 {
			t.Extents = append(t.Extents, Extent{e.Span, index})
		} else {
			job.Extents = append(job.Extents, e)
		}
	}
	written, err := w.copier.run(job)
	if err != nil {
		return Table{}, err
	}
	if t.Extents = Union(append(t.Extents, written...)); len(t.Extents) > MaxExtents {
		return Table{}, ErrFragmented
	}
	return t, errors.Join(t.Check(), w.out.Sync())
}

// link links the largest bases that are more than half in use, and adds them to the table. It returns the table's index for each source,
// or 0 if the source must be copied.
func (w *Writer) link(t *Table, memory []Extent) []int {
	used, order, linked := make([]int64, len(w.sources)), []int(nil), make([]int, len(w.sources))
	for _, e := range memory {
		if used[e.Base] == 0 && e.Base > 0 {
			order = append(order, e.Base)
		}
		used[e.Base] += e.Bytes()
	}
	slices.SortFunc(order, func(a, b int) int { return cmp.Compare(used[b], used[a]) })
	for _, i := range order {
		var st syscall.Stat_t
		path := w.sources[i].Name()
		worthIt := len(t.Bases) < MaxBases && syscall.Stat(path, &st) == nil && 2*used[i] > st.Blocks*512
		if worthIt && os.Link(path, filepath.Join(w.dir, filepath.Base(path))) == nil {
			linked[i], t.Bases = len(t.Bases), append(t.Bases, filepath.Base(path))
		}
	}
	return linked
}
