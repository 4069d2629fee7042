package tree

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"time"
)

// Entry is a layer's tar header, with the offset at which the caller has stored the file's contents.
type Entry struct {
	Type               byte
	Name, Link         string
	UID, GID           int
	Mode, Major, Minor int64
	Sec, Nsec          int64
	Off, Size          int64
	// Attrs are the extended attributes, or nil above the layer's limit. Xattrs is their number. Releases before 0.6 store only that.
	Attrs  map[string]string
	Xattrs int
}

// ReadLayer passes each entry of an uncompressed layer to add. It does not depend on the lower layers. ApplyEntries validates the entries.
func ReadLayer(ctx context.Context, r io.Reader, add func(e Entry, body io.Reader) error) error {
	xattrBytes := 0
	for tr := tar.NewReader(r); ctx.Err() == nil; {
		h, err := tr.Next()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return invalidTar(err)
		}
		e := Entry{
			Type: h.Typeflag, Name: h.Name, Link: h.Linkname, UID: h.Uid, GID: h.Gid, Mode: h.Mode,
			Major: h.Devmajor, Minor: h.Devminor, Sec: h.ModTime.Unix(), Nsec: int64(h.ModTime.Nanosecond()),
		}
		e.Attrs = XattrsOf(h.PAXRecords)
		for name, value := range e.Attrs {
			e.Xattrs, xattrBytes = e.Xattrs+1, xattrBytes+len(name)+len(value)
		}
		if xattrBytes > maxXattrBytes {
			e.Attrs = nil
		}
		if e.Type == tar.TypeReg || e.Type == tar.TypeCont || e.Type == tar.TypeGNUSparse {
			e.Size = h.Size
		}
		if err := add(e, tr); err != nil {
			return fmt.Errorf("layer entry %.256q: %w", e.Name, invalidTar(err))
		}
	}
	return context.Cause(ctx)
}

// storedContent is a contentStore for one file that is already stored.
type storedContent struct{ content Content }

func (s *storedContent) Add(io.Reader, int64) (Content, error) { return s.content, nil }

// ApplyEntries is like ApplyLayer, for the entries from ReadLayer.
func (t *Tree) ApplyEntries(entries []Entry, content func(off, size int64) Content) error {
	t.layer++
	var stored storedContent
	for _, e := range entries {
		h := tar.Header{
			Typeflag: e.Type, Name: e.Name, Linkname: e.Link, Uid: e.UID, Gid: e.GID, Mode: e.Mode, Devmajor: e.Major, Devminor: e.Minor,
			ModTime: time.Unix(e.Sec, e.Nsec), Size: e.Size, PAXRecords: PAXRecords(e.Attrs),
		}
		if stored.content = nil; e.Size > 0 {
			stored.content = content(e.Off, e.Size)
		}
		if err := t.applyEntry(&h, nil, &stored); err != nil {
			return fmt.Errorf("layer entry %.256q: %w", e.Name, err)
		}
		t.dropped += e.Xattrs - len(e.Attrs)
	}
	return nil
}
