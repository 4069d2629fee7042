package guest

import (
	"slices"
	"sort"
	"sync"
)

// fullChunks recycles the memory of dropped output, so that a command's throughput causes no garbage.
//
//nolint:gochecknoglobals // an allocation pool
var fullChunks sync.Pool

// outputLog contains the output of a process between two offsets. An offset counts the bytes of all its outputs, in the order of reading.
type outputLog struct {
	start, end int64
	chunks     []chunk
}

// chunk contains whole reads, with at most outputChunk bytes.
type chunk struct {
	start int64
	data  []byte
	runs  []outputRun
}

// outputRun is the part of a chunk up to end that comes from one output.
type outputRun struct {
	end  uint16
	kind outputKind
}

func (c *chunk) end() int64 { return c.start + int64(len(c.data)) }

// append copies at most outputChunk bytes.
func (l *outputLog) append(kind outputKind, data []byte) {
	switch n := len(l.chunks); {
	case n == 0: // most commands print little
		l.chunks = append(l.chunks, chunk{start: l.end})
	case len(l.chunks[n-1].data)+len(data) > outputChunk:
		full, ok := fullChunks.Get().(*[outputChunk]byte)
		if !ok {
			full = new([outputChunk]byte)
		}
		l.chunks = append(l.chunks, chunk{start: l.end, data: full[:0]})
	}
	c := &l.chunks[len(l.chunks)-1]
	if n := len(c.runs); n > 0 && c.runs[n-1].kind == kind {
		c.runs = c.runs[:n-1]
	}
	c.data = append(c.data, data...)
	c.runs = append(c.runs, outputRun{uint16(len(c.data)), kind}) //nolint:gosec // at most outputChunk
	l.end = c.end()
}

// at returns output from an offset in [start, end). It is valid until the next dropBefore.
func (l *outputLog) at(offset int64) (outputKind, []byte) {
	c := &l.chunks[l.find(offset)]
	from := offset - c.start
	run := c.runs[sort.Search(len(c.runs), func(i int) bool { return int64(c.runs[i].end) > from })]
	return run.kind, c.data[from:run.end]
}

// find returns the number of chunks that end at or before offset.
func (l *outputLog) find(offset int64) int {
	return sort.Search(len(l.chunks), func(i int) bool { return l.chunks[i].end() > offset })
}

// dropBefore drops the chunks that end at or before offset.
func (l *outputLog) dropBefore(offset int64) {
	n := l.find(offset)
	for _, c := range l.chunks[:n] {
		if l.start = c.end(); cap(c.data) == outputChunk {
			fullChunks.Put((*[outputChunk]byte)(c.data[:outputChunk]))
		}
	}
	l.chunks = slices.Delete(l.chunks, 0, n)
}
