package packed

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/context"
	"gvisor.dev/gvisor/pkg/sentry/fsimpl/tmpfs"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/ktime"
	"gvisor.dev/gvisor/pkg/sentry/memmap"
	"gvisor.dev/gvisor/pkg/sentry/pgalloc"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	"gvisor.dev/gvisor/pkg/state"
)

func sampleEntries() []entry {
	return []entry{
		{kind: entryInUse},
		{kind: entryWhiteout, name: "gone"},
		{kind: entryLink, name: "link", ino: 300},
		{kind: entryInode, name: "d", ino: 1, mode: linux.S_IFDIR | 0o755, links: 3, size: 7, record: 8, overlayIno: 9},
		{kind: entryInode, name: "s", ino: 2, mode: linux.S_IFLNK | 0o777, links: 1, target: "../x"},
		{
			kind: entryInode, name: "f\xff", ino: 3, mode: linux.S_IFREG | 0o644, links: 1, uid: 1000, gid: 100, times: [4]int64{5, 6, -1, 8},
			xattrs: map[string]string{"user.a": "b"}, size: 9000, extents: []extent{{0, 4096, 8192}, {8192, 4096, 0}},
		},
	}
}

func encode(entries []entry) (w writer) {
	for i := range entries {
		w.entry(&entries[i])
	}
	return w
}

func diffEntries(a, b []entry) string { return cmp.Diff(a, b, cmp.AllowUnexported(entry{}, extent{})) }

// TestRecordFormat fails on a change that existing checkpoints would not survive.
func TestRecordFormat(t *testing.T) {
	const record = "000000030004676f6e6502ac02046c696e6b01010164ed8301030000070000000000080901020173ffc302010000000000000000042e2e2f7801030266ffa4830201e80764a8460503f9ffffffffffffffff01f7ffffffffffffffff010106757365722e6101620200802080408040802000"
	if got := hex.EncodeToString(encode(sampleEntries())); got != record {
		t.Errorf("the record is %s, want %s", got, record)
	}
	raw, _ := hex.DecodeString(record)
	if got, err := parse(raw); err != nil || diffEntries(sampleEntries(), got) != "" {
		t.Errorf("parse: %v, %s", err, diffEntries(sampleEntries(), got))
	}
	for want, saved := range map[string]state.Type{
		"cloister.packedFilesystem1[vfsfs tmpfs mount overlay heapBytes dirs links buckets slots chunks lastChunk]": &filesystem{},
		"cloister.packedChunk[pages inline size live]":                                                              &chunk{},
		"cloister.packedSlot[chunk offset length checksum]":                                                         &slot{},
	} {
		if got := fmt.Sprint(saved.StateTypeName(), saved.StateFields()); got != want {
			t.Errorf("saved as %s, want %s", got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	whole := encode(sampleEntries())
	for end := len(whole); end > 0; end -= 7 {
		f.Add([]byte(whole[:end]))
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		entries, err := parse(raw)
		if err != nil {
			return
		}
		if again, err := parse(encode(entries)); err != nil || diffEntries(entries, again) != "" {
			t.Errorf("round trip: %v, %s", err, diffEntries(entries, again))
		}
	})
}

// TestLayoutMatchesGVisor fails if gVisor's tmpfs has changed so that a sentry would decline to pack.
func TestLayoutMatchesGVisor(t *testing.T) {
	ctx := context.WithValues(context.Background(), map[any]any{pgalloc.CtxMemoryFile: &pgalloc.MemoryFile{}, ktime.CtxRealtimeClock: &ktime.SyntheticClock{}})
	v := &vfs.VirtualFilesystem{}
	if err := v.Init(ctx); err != nil {
		t.Fatal(err)
	}
	l, err := newLayout(ctx, v)
	if err != nil {
		t.Fatal(err)
	}
	fs, root, err := tmpfs.FilesystemType{}.GetFilesystem(ctx, v, auth.NewAnonymousCredentials(), "", vfs.GetFilesystemOptions{})
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range sampleEntries()[3:] {
		e.name, e.record, e.overlayIno = "", 0, 0
		if diff := diffEntries([]entry{e}, []entry{describe(l.newInode(addressOf(fs.Impl()), &e))}); diff != "" {
			t.Error(diff)
		}
	}
	other := v.NewAnonVirtualDentry("other").Mount().Filesystem()
	upper := vfs.MakeVirtualDentry(v.NewDisconnectedMount(fs, root, &vfs.MountOptions{}), root)
	if _, err := interpose(ctx, other, upper); err == nil || upper.Mount().Filesystem() != fs {
		t.Errorf("interpose below an unknown struct: %v, want an error and no change", err)
	}
}

// fakeDisk gives each chunk an offset of its own in the upper 32 bits.
type fakeDisk struct {
	chunks map[uint64][]byte
	writes uint64
	full   bool
}

func (d *fakeDisk) write(content []byte) (memmap.FileRange, error) {
	if d.full {
		return memmap.FileRange{}, unix.ENOSPC
	}
	d.writes++
	d.chunks[d.writes] = slices.Clone(content)
	return memmap.FileRange{Start: d.writes << 32, End: d.writes<<32 + uint64(len(content))}, nil
}

func (d *fakeDisk) read(to []byte, offset uint64) error {
	copy(to, d.chunks[offset>>32][uint32(offset):])
	return nil
}

func (d *fakeDisk) free(pages memmap.FileRange) { delete(d.chunks, pages.Start>>32) }

func TestStoreStaysCompact(t *testing.T) {
	rng, disk := rand.New(rand.NewPCG(1, 2)), &fakeDisk{chunks: map[uint64][]byte{}}
	s, model := &store{chunks: map[int]*chunk{}, disk: disk}, map[recordID][]byte{}
	for save := range 200 {
		for _, id := range slices.Sorted(maps.Keys(model)) {
			if rng.IntN(5) == 0 {
				s.remove(id)
				delete(model, id)
			}
		}
		disk.full = save%7 == 3
		for range 1 << rng.IntN(9) {
			record := bytes.Repeat([]byte{byte(rng.Uint32())}, 1+rng.IntN(6000))
			model[s.put(record)] = record
		}
		s.compact()
		live, stored, inline := 0, 0, 0
		for id, want := range model {
			if got, err := s.get(id); err != nil || !bytes.Equal(got, want) {
				t.Fatalf("save %d: record %d has changed: %v", save, id, err)
			}
			live += len(want)
		}
		for _, content := range disk.chunks {
			stored += len(content)
		}
		for _, c := range s.chunks {
			inline += len(c.inline)
		}
		if stored > 2*live || !disk.full && inline >= inlineBytes {
			t.Fatalf("save %d: %d bytes of records take %d on the disk and %d in the state", save, live, stored, inline)
		}
	}
}
