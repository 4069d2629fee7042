package bases

import (
	"encoding/binary"
	"slices"
)

const (
	// maxWorkingRuns limits a working set, because each run and each gap becomes a mapping of a host process.
	maxWorkingRuns = 4096
	runBytes       = 8
)

// WorkingSet lists the pages that one process expects to write after a restore. It is a hint: a wrong one costs only time.
type WorkingSet struct {
	// Runs has two little-endian uint32 for each run of pages: its first page and its length. JSON objects would delay each restore.
	Runs []byte `json:"runs"`
	// Regions are the writable mappings that contain those pages.
	Regions []Region `json:"regions"`
}

// Region is a span at an address of a process.
type Region struct {
	Span

	Address int64 `json:"a"`
}

// NewWorkingSet encodes sorted extents.
func NewWorkingSet(pages []Extent, regions []Region) *WorkingSet {
	w := &WorkingSet{Regions: regions}
	for _, e := range pages {
		for _, n := range []int64{e.Start, e.Bytes()} {
			w.Runs = binary.LittleEndian.AppendUint32(w.Runs, uint32(n/pageBytes)) //nolint:gosec // below maxOffset
		}
	}
	return w
}

// Pages returns the sorted runs, or nil if the working set is nil, invalid or too large.
func (w *WorkingSet) Pages() (pages []Extent) {
	if w == nil || len(w.Runs)%runBytes != 0 || max(len(w.Runs)/runBytes, len(w.Regions)) > maxWorkingRuns {
		return nil
	}
	for run := range slices.Chunk(w.Runs, runBytes) {
		first, n := int64(binary.LittleEndian.Uint32(run)), int64(binary.LittleEndian.Uint32(run[4:]))
		pages = append(pages, Extent{Span: Span{first * pageBytes, (first + n) * pageBytes}})
	}
	invalid := func(r Region) bool { return checkExtents([]Extent{{Span: r.Span}}, 1) != nil }
	if checkExtents(pages, 1) != nil || slices.ContainsFunc(w.Regions, invalid) {
		return nil
	}
	return pages
}
