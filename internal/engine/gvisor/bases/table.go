// Package bases defines the files in which a checkpoint stores the private memory of a guest's processes, and writes them.
//
// A base is a sparse file that has each page at its offset in the sentry's memory file. It never changes and has a unique name, so
// checkpoints share it by hard links, and guests map it. A Table specifies which base has which pages. Package mapped is the sentry's side.
package bases

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"slices"
	"sort"

	"github.com/cloister-dev/cloister/internal/engine"
)

const (
	// MaxBases limits the bases of a checkpoint.
	MaxBases = 8
	// MaxExtents limits its extents.
	MaxExtents = 1 << 17

	pageBytes = 4096
	maxOffset = 1 << 43
)

// NewName returns the name for a new base.
func NewName() string { return engine.SharedPrefix + rand.Text() }

// Span is a range of offsets in the sentry's memory file, and so in each base.
type Span struct {
	Start int64 `json:"s"`
	End   int64 `json:"e"`
}

// Bytes returns the length.
func (s Span) Bytes() int64 { return s.End - s.Start }

// Extent assigns a span to the base with an index.
type Extent struct {
	Span

	Base int `json:"b,omitempty"`
}

// Table locates a guest's private memory. Pages that it does not list are zeros.
type Table struct {
	Bases []string `json:"bases"`
	// Extents are sorted and do not overlap.
	Extents []Extent `json:"extents"`
	// WorkingSet is nil unless the guest has recorded one.
	WorkingSet *WorkingSet `json:"working_set,omitempty"`
}

// Check validates a table from a file or a sentry.
func (t Table) Check() error {
	if len(t.Bases) > MaxBases {
		return fmt.Errorf("%d bases: the limit is %d", len(t.Bases), MaxBases)
	}
	for i, name := range t.Bases {
		if !engine.IsShared(name) || slices.Contains(t.Bases[:i], name) {
			return fmt.Errorf("invalid or repeated base %.40q", name)
		}
	}
	return checkExtents(t.Extents, len(t.Bases))
}

func checkExtents(all []Extent, bases int) error {
	last := int64(0)
	for _, e := range all {
		if e.Start < last || e.End <= e.Start || e.End > maxOffset || (e.Start|e.End)%pageBytes != 0 || e.Base < 0 || e.Base >= bases {
			return fmt.Errorf("invalid extent %+v after offset %d, with %d bases", e, last, bases)
		}
		last = e.End
	}
	return nil
}

// Bytes returns the total length of extents.
func Bytes(all []Extent) (sum int64) {
	for _, e := range all {
		sum += e.Bytes()
	}
	return sum
}

// Union sorts extents in place, and merges those of one base that overlap or touch.
func Union(all []Extent) []Extent {
	slices.SortFunc(all, func(a, b Extent) int { return cmp.Compare(a.Start, b.Start) })
	out := all[:0]
	for _, e := range all {
		if n := len(out) - 1; n >= 0 && e.Start <= out[n].End && e.Base == out[n].Base {
			out[n].End = max(out[n].End, e.End)
		} else {
			out = append(out, e)
		}
	}
	return out
}

// None is the base of the parts that Cut finds in no extent.
const None = -1

// Cut divides a span at the edges of sorted extents, and calls f for each part in order.
func Cut(extents []Extent, s Span, f func(part Extent)) {
	i := sort.Search(len(extents), func(i int) bool { return extents[i].End > s.Start })
	for ; i < len(extents) && extents[i].Start < s.End; i++ {
		e := extents[i]
		if e.Start > s.Start {
			f(Extent{Span{s.Start, e.Start}, None})
			s.Start = e.Start
		}
		end := min(e.End, s.End)
		f(Extent{Span{s.Start, end}, e.Base})
		s.Start = end
	}
	if s.Start < s.End {
		f(Extent{s, None})
	}
}

// Partition divides extents into their parts inside and outside the sorted extents of mask.
func Partition(extents, mask []Extent) (inside, outside []Extent) {
	for _, e := range extents {
		Cut(mask, e.Span, func(part Extent) {
			if part.Base == None {
				outside = append(outside, Extent{part.Span, e.Base})
			} else {
				inside = append(inside, Extent{part.Span, e.Base})
			}
		})
	}
	return inside, outside
}
