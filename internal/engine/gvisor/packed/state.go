package packed

import (
	"context"
	"strconv"

	"gvisor.dev/gvisor/pkg/state"
)

// Install registers the saved types. It must precede a restore.
func Install() {
	state.Register((*filesystem)(nil))
	state.Register((*chunk)(nil))
	state.Register((*slot)(nil))
}

func eachField(visit func(int, any), fields ...any) {
	for i, f := range fields {
		visit(i, f)
	}
}

func (*filesystem) StateTypeName() string { return "cloister.packedFilesystem" + strconv.Itoa(Format) }

func (*filesystem) StateFields() []string {
	return []string{"vfsfs", "tmpfs", "mount", "overlay", "heapBytes", "dirs", "links", "buckets", "slots", "chunks", "lastChunk"}
}

func (fs *filesystem) saved(visit func(int, any)) {
	eachField(visit, &fs.vfsfs, &fs.FilesystemImpl, &fs.mount, &fs.overlay, &fs.heapBytes, &fs.dirs, &fs.links, &fs.buckets,
		&fs.store.slots, &fs.store.chunks, &fs.store.lastChunk)
}

func (fs *filesystem) StateSave(s state.Sink)                      { fs.saved(s.Save) }
func (fs *filesystem) StateLoad(_ context.Context, s state.Source) { fs.saved(s.Load) }

func (*chunk) StateTypeName() string { return "cloister.packedChunk" }
func (*chunk) StateFields() []string { return []string{"pages", "inline", "size", "live"} }

func (c *chunk) saved(visit func(int, any)) { eachField(visit, &c.pages, &c.inline, &c.size, &c.live) }

func (c *chunk) StateSave(s state.Sink)                      { c.saved(s.Save) }
func (c *chunk) StateLoad(_ context.Context, s state.Source) { c.saved(s.Load) }

func (*slot) StateTypeName() string { return "cloister.packedSlot" }
func (*slot) StateFields() []string { return []string{"chunk", "offset", "length", "checksum"} }

// StateSave uses the typed calls, because there is a slot for each directory.
func (at *slot) StateSave(s state.Sink) {
	s.SaveInt(0, &at.chunk)
	s.SaveInt(1, &at.offset)
	s.SaveInt(2, &at.length)
	s.SaveUint32(3, &at.checksum)
}

func (at *slot) StateLoad(_ context.Context, s state.Source) {
	s.LoadInt(0, &at.chunk)
	s.LoadInt(1, &at.offset)
	s.LoadInt(2, &at.length)
	s.LoadUint32(3, &at.checksum)
}
