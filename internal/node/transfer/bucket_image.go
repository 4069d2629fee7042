package transfer

import (
	"bytes"
	"context"
	"io"
	"strings"

	"github.com/cloister-dev/cloister/internal/image/store"
)

// maxGap is the largest gap between two ranges that is read and discarded, which is faster than a new request.
const maxGap = 1 << 20

// record returns an image's record and its directory.
func (b *bucketOrigin) record(ctx context.Context, digest string) (*store.Image, string, error) {
	dir, err := b.imageDir(ctx, digest)
	if err != nil {
		return nil, "", err
	}
	raw, err := b.document(ctx, digest, dir+bucketRecord, store.MaxRecord)
	if err != nil {
		return nil, "", err
	}
	im, err := store.ParseRecord(raw)
	return &im, dir, err
}

// imageObject opens one of an image's objects at an offset.
func (b *bucketOrigin) imageObject(ctx context.Context, digest, name string, from int64) (io.ReadCloser, error) {
	body, err := b.store.Get(ctx, name, from, b.keys[digest])
	if err != nil {
		return nil, err
	}
	return newStallReader(ctx, b, body), nil
}

func (b *bucketOrigin) openImage(ctx context.Context, digest string, from int64) (*store.Image, io.ReadCloser, error) {
	im, dir, err := b.record(ctx, digest)
	if err != nil {
		return nil, nil, err
	}
	if from >= im.Bytes {
		return im, io.NopCloser(strings.NewReader("")), nil
	}
	body, err := b.imageObject(ctx, digest, dir+bucketRootfs, from)
	return im, body, err
}

func (b *bucketOrigin) openIndex(ctx context.Context, digest string) (*store.Image, io.ReadCloser, error) {
	im, dir, err := b.record(ctx, digest)
	if err != nil {
		return nil, nil, err
	}
	body, err := b.imageObject(ctx, digest, dir+bucketIndex, 0)
	return im, body, err
}

func (b *bucketOrigin) openRanges(ctx context.Context, digest string, ranges []store.Range) (io.ReadCloser, error) {
	dir, err := b.imageDir(ctx, digest)
	if err != nil {
		return nil, err
	}
	return &rangeReader{ranges: ranges, open: func(from int64) (io.ReadCloser, error) {
		return b.imageObject(ctx, digest, dir+bucketRootfs, from)
	}}, nil
}

// rangeReader concatenates ranges of an object. at is the offset of body.
type rangeReader struct {
	ranges []store.Range
	open   func(from int64) (io.ReadCloser, error)
	body   io.ReadCloser
	at     int64
}

func (r *rangeReader) Read(p []byte) (n int, err error) {
	if len(r.ranges) == 0 {
		return 0, io.EOF
	}
	next := r.ranges[0]
	switch gap := next.Off - r.at; {
	case r.body == nil || gap > maxGap:
		_ = r.Close() // read-only
		r.body, err = r.open(next.Off)
	case gap > 0:
		_, err = io.CopyN(io.Discard, r.body, gap)
	}
	if err != nil {
		return 0, err
	}
	r.at = max(r.at, next.Off)
	end := next.Off + next.Bytes
	n, err = r.body.Read(p[:min(int64(len(p)), end-r.at)])
	if r.at += int64(n); r.at == end {
		r.ranges, err = r.ranges[1:], nil
	}
	return n, err
}

func (r *rangeReader) Close() error {
	if r.body == nil {
		return nil
	}
	return r.body.Close()
}

// storeImage writes an image to the bucket, unless it exists.
func (t *Transfers) storeImage(ctx context.Context, b *bucketOrigin, digest string) (moved int64, err error) {
	dir := b.sharedImageDir(digest, true)
	_, err = b.document(ctx, digest, dir+bucketRecord, store.MaxRecord)
	if err == nil || !isNotFound(err) {
		return 0, err
	}
	return t.putImage(ctx, b, digest, dir)
}

// putImage writes an image's objects to a directory, its record last.
func (t *Transfers) putImage(ctx context.Context, b *bucketOrigin, digest, dir string) (moved int64, err error) {
	im, f, err := t.cfg.Images.Open(ctx, digest)
	if err != nil {
		return 0, err
	}
	defer func() { _ = f.Close() }() // read-only
	if err := b.store.Put(ctx, dir+bucketRootfs, f, im.Bytes, b.keys[digest]); err != nil {
		return 0, err
	}
	var index bytes.Buffer
	if err := t.cfg.Images.WriteIndex(ctx, digest, &index); err != nil {
		return im.Bytes, err
	}
	if err := b.store.Put(ctx, dir+bucketIndex, bytes.NewReader(index.Bytes()), int64(index.Len()), b.keys[digest]); err != nil {
		return im.Bytes, err
	}
	return im.Bytes + int64(index.Len()), b.putDocument(ctx, digest, dir+bucketRecord, im)
}
