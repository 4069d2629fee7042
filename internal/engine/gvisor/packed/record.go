package packed

import (
	"encoding/binary"
	"errors"
	"math"
	"unsafe"

	"gvisor.dev/gvisor/pkg/abi/linux"
)

// Format is the version of the records and of the saved structs. TestRecordFormat pins it.
const Format = 1

type entryKind uint8

const (
	entryInUse    entryKind = iota // still an object; the entry only retains its position
	entryInode                     // a name and an inode
	entryLink                      // a name and the number of an inode in a bucket
	entryWhiteout                  // a name
)

// entry is a name in a directory's record, or an inode without a name in a bucket.
type entry struct {
	kind entryKind
	name string

	ino                   uint64
	mode, links, uid, gid uint32
	times                 [4]int64 // of birth, change, access and modification
	xattrs                map[string]string

	// size is the length of a file, or the number of entries of a directory.
	size    uint64
	extents []extent
	target  string // of a symbolic link
	// record has a directory's entries, and overlayIno is the number that the guest sees. Each can be 0.
	record     recordID
	overlayIno uint64
}

// extent places a range of a file on the disk.
type extent struct{ start, length, disk uint64 }

func (e *entry) fileType() uint32 { return e.mode & linux.S_IFMT }

// writer builds a record, which is a sequence of entries. All numbers are varints.
type writer []byte

func (w *writer) numbers(all ...uint64) {
	for _, n := range all {
		*w = binary.AppendUvarint(*w, n)
	}
}

func (w *writer) text(s string) {
	w.numbers(uint64(len(s)))
	*w = append(*w, s...)
}

func (w *writer) entry(e *entry) {
	w.numbers(uint64(e.kind), e.ino)
	w.text(e.name)
	if e.kind != entryInode {
		return
	}
	w.numbers(uint64(e.mode), uint64(e.links), uint64(e.uid), uint64(e.gid), e.size)
	var last int64
	for _, t := range e.times {
		w.numbers(uint64(t ^ last)) //nolint:gosec // as bits
		last = t
	}
	w.numbers(uint64(len(e.xattrs)))
	for name, value := range e.xattrs {
		w.text(name)
		w.text(value)
	}
	switch e.fileType() {
	case linux.S_IFDIR:
		w.numbers(uint64(e.record), e.overlayIno)
	case linux.S_IFLNK:
		w.text(e.target)
	default:
		w.numbers(uint64(len(e.extents)))
		for _, x := range e.extents {
			w.numbers(x.start, x.length, x.disk)
		}
	}
}

var errMalformed = errors.New("the record is malformed")

// parse decodes a record, which must not change afterwards.
func parse(record []byte) (entries []entry, err error) {
	for r := (reader{rest: record}); len(r.rest) > 0; {
		if entries = append(entries, r.entry()); r.failed {
			return nil, errMalformed
		}
	}
	return entries, nil
}

// reader returns zero values after a failure.
type reader struct {
	rest   []byte
	failed bool
}

func (r *reader) require(ok bool) {
	if !ok {
		r.rest, r.failed = nil, true
	}
}

func (r *reader) number() uint64 {
	n, size := binary.Uvarint(r.rest)
	r.rest = r.rest[max(size, 0):]
	r.require(size > 0)
	return n
}

func (r *reader) small() uint32 {
	n := r.number()
	r.require(n <= math.MaxUint32)
	return uint32(n) //nolint:gosec // checked
}

// count reads the number of items that follow.
func (r *reader) count() uint64 {
	n := r.number()
	r.require(n <= uint64(len(r.rest)))
	return min(n, uint64(len(r.rest)))
}

// text shares a long string with the record. With copies, a directory of large attributes would need twice the guest's allowance.
func (r *reader) text() string {
	const long = 512
	n := r.count()
	b := r.rest[:n]
	if r.rest = r.rest[n:]; n < long {
		return string(b)
	}
	return unsafe.String(&b[0], n) //nolint:gosec // parse owns the record
}

func (r *reader) entry() entry {
	kind := r.number()
	r.require(kind <= uint64(entryWhiteout))
	e := entry{kind: entryKind(kind), ino: r.number(), name: r.text()} //nolint:gosec // checked
	if e.kind != entryInode {
		return e
	}
	e.mode, e.links, e.uid, e.gid, e.size = r.small(), r.small(), r.small(), r.small(), r.number()
	var last int64
	for i := range e.times {
		last ^= int64(r.number()) //nolint:gosec // as bits
		e.times[i] = last
	}
	if n := r.count(); n > 0 {
		e.xattrs = map[string]string{}
		for range n {
			name := r.text()
			e.xattrs[name] = r.text()
		}
	}
	switch e.fileType() {
	case linux.S_IFDIR:
		e.record, e.overlayIno = recordID(r.number()), r.number()
	case linux.S_IFLNK:
		e.target = r.text()
	default:
		r.require(e.fileType() == linux.S_IFREG)
		var end uint64
		for range r.count() {
			x := extent{r.number(), r.number(), r.number()}
			r.require(x.start >= end && x.start+x.length > x.start)
			e.extents, end = append(e.extents, x), x.start+x.length
		}
	}
	return e
}
