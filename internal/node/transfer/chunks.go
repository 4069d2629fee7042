package transfer

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"

	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// GET /checkpoints/ID/index?file=NAME responds with an empty header and the file's index. POST /checkpoints/ID/chunks?file=NAME takes a part
// of that index, and responds with an empty header and the packed chunks.
//
// The receiver never lists the chunks that it has, so a sender must know a chunk's content to have it copied.

// prefersChunks reports whether a file should be requested as chunks. The bucket may have it in no other form.
func prefersChunks(o origin, im *checkpoint.Import, name string) bool {
	_, isBucket := o.(*bucketOrigin)
	return im.Head() != nil && im.Head().Manifest.IsChunked(name) && (isBucket || im.SeedFor(name) != "")
}

// receiveChunks downloads the missing chunks of the next file. It returns ErrNotFound if the source has no chunks.
func receiveChunks(ctx context.Context, o origin, im *checkpoint.Import, name string) (moved int64, err error) {
	m := &im.Head().Manifest
	body, err := o.openChunkIndex(ctx, m, name)
	if err != nil {
		return 0, err
	}
	defer func() { _ = body.Close() }() // read-only
	index, err := checkpoint.ReadIndex(bufio.NewReader(body), m.Files[name])
	if err != nil {
		return 0, err
	}
	var counted Counter
	err = im.ReceiveChunks(ctx, index, func(missing []checkpoint.Chunk) (io.Reader, error) {
		chunks, err := o.openChunks(ctx, m, name, missing)
		if err == nil {
			_ = body.Close() // read-only
			body, counted.Reader = chunks, chunks
		}
		return &counted, err
	})
	return counted.Bytes, err
}

func (p *peer) openChunkIndex(ctx context.Context, m *checkpoint.Manifest, name string) (io.ReadCloser, error) {
	_, body, err := p.get(ctx, "/checkpoints/"+m.ID+"/index", url.Values{"file": {name}}, maxSmallHead)
	return body, err
}

func (p *peer) openChunks(ctx context.Context, m *checkpoint.Manifest, name string, chunks []checkpoint.Chunk) (io.ReadCloser, error) {
	_, body, err := p.request(ctx, "/checkpoints/"+m.ID+"/chunks", url.Values{"file": {name}}, bytes.NewReader(checkpoint.EncodeIndex(chunks)), maxSmallHead)
	return body, err
}

// withFile returns a handler that opens the requested file of a checkpoint.
func (t *Transfers) withFile(send func(http.ResponseWriter, *http.Request, *checkpoint.ChunkedFile) error) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		held, err := t.cfg.Checkpoints.Hold(r.PathValue("id"))
		if err != nil {
			return err
		}
		defer held.Release()
		f, err := held.Open(r.URL.Query().Get("file"))
		if err != nil {
			return err
		}
		defer f.Close()
		return send(w, r, f)
	}
}

// sendChunkIndex flushes each entry, so that the receiver sees no stall while a large file is hashed.
func sendChunkIndex(w http.ResponseWriter, r *http.Request, f *checkpoint.ChunkedFile) error {
	if err := writeHead(w, struct{}{}); err != nil {
		return err
	}
	err := f.Scan(r.Context(), func(c checkpoint.Chunk) error {
		return errors.Join(checkpoint.WriteChunk(w, c), http.NewResponseController(w).Flush())
	})
	if err != nil {
		return err
	}
	return checkpoint.WriteChunk(w, checkpoint.Chunk{})
}

func sendChunks(w http.ResponseWriter, r *http.Request, f *checkpoint.ChunkedFile) error {
	chunks, err := checkpoint.ReadIndex(bufio.NewReader(r.Body), f.Size())
	if err != nil {
		return err
	}
	if err := writeHead(w, struct{}{}); err != nil {
		return err
	}
	for _, c := range chunks {
		packed, err := f.Pack(c)
		if err == nil {
			_, err = w.Write(packed) //nolint:gosec // only nodes can connect
		}
		if err != nil {
			return err
		}
	}
	return nil
}
