package transfer

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// An artifact is fetched with one GET: /images/DIGEST?from=OFFSET or /checkpoints/ID?file=NAME&from=OFFSET. The response body is a header,
// prefixed with its length (4 bytes, big endian), and then the data from that position on: the rest of the image, or the frames that
// package checkpoint describes. A body that stops before the last byte of the last file was interrupted. A departing guest is fetched with
// GET /guests/ID?generation=NUMBER, in one piece and without resumption. The header of GET /guests/ID/shared?generation=NUMBER lists the
// shared files that the guest maps. The stream omits those that the receiver names as has=NAME. A POST in place of the GET takes
// the hints of a seed, and responds with a delta.
//
// GET /images/DIGEST/index responds with the same header and the image's index. POST /images/DIGEST/ranges takes a list of offsets and
// lengths (8 bytes each, big endian), and responds with the header and those ranges.

// stallTimeout is how long the other side of a transfer may be idle.
const stallTimeout = 30 * time.Second

// maxRanges limits the memory of a request for ranges.
const maxRanges = 1 << 20

// statuses maps error kinds to HTTP statuses. The first match applies.
//
//nolint:gochecknoglobals // a table, never written
var statuses = []struct {
	kind   error
	status int
}{
	{errdefs.ErrNotFound, http.StatusNotFound},
	{errdefs.ErrDenied, http.StatusForbidden},
	{errdefs.ErrInvalid, http.StatusBadRequest},
	{errdefs.ErrConflict, http.StatusConflict},
	{errdefs.ErrUnavailable, http.StatusServiceUnavailable},
}

// Handler serves this node's images and checkpoints to other nodes that have the server's grant. guest streams the
// guest of the departing sandbox {id} with the given generation, with SendGuest. describe precedes it.
func (t *Transfers) Handler(
	guest func(w http.ResponseWriter, r *http.Request, generation int64) error, describe func(r *http.Request, generation int64) (GuestInfo, error),
) http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, needs rule, send func(w http.ResponseWriter, r *http.Request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			out := &stallWriter{ResponseWriter: w, control: http.NewResponseController(w), timeout: stallTimeout}
			err := t.authorize(r, needs)
			if err == nil {
				err = send(out, r)
			}
			if err != nil {
				t.writeError(out, r, err)
			}
		})
	}
	serve := func(pattern, number string, needs rule, send func(w http.ResponseWriter, r *http.Request, n int64) error) {
		handle(pattern, needs, func(w http.ResponseWriter, r *http.Request) error {
			n, err := strconv.ParseInt(r.URL.Query().Get(number), 10, 64)
			if err != nil || n < 0 {
				return errdefs.Invalidf("%s: expected a number", number)
			}
			return send(w, r, n)
		})
	}
	handle("GET /images/{digest}/index", t.imageRule, t.sendIndex)
	handle("GET /images/{digest}/retained", retentionRule, t.sendRetained)
	handle("POST /images/{digest}/ranges", t.imageRule, t.sendRanges)
	handle("GET /checkpoints/{id}/index", checkpointRule, t.withFile(sendChunkIndex))
	handle("POST /checkpoints/{id}/chunks", checkpointRule, t.withFile(sendChunks))
	serve("GET /images/{digest}", "from", t.imageRule, t.sendImage)
	serve("GET /checkpoints/{id}", "from", checkpointRule, t.sendCheckpoint)
	serve("GET /sentries/{key}", "from", sentryRule, t.sendSentry)
	serve("GET /guests/{id}", "generation", guestRule, guest)
	serve("POST /guests/{id}", "generation", guestRule, guest)
	serve("GET /guests/{id}/shared", "generation", guestRule, func(w http.ResponseWriter, r *http.Request, generation int64) error {
		info, err := describe(r, generation)
		if err != nil {
			return err
		}
		return writeHead(w, info)
	})
	return mux
}

// stallWriter sets a deadline for each write.
type stallWriter struct {
	http.ResponseWriter
	control *http.ResponseController
	timeout time.Duration // of one Write
	begun   bool
}

func (w *stallWriter) Write(p []byte) (int, error) {
	w.begun = true
	_ = w.control.SetWriteDeadline(time.Now().Add(w.timeout)) // on failure, only a closed connection is detected
	return w.ResponseWriter.Write(p)
}

// Unwrap lets a ResponseController flush.
func (w *stallWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// writeError responds with an error, or aborts a response that has started.
func (t *Transfers) writeError(w *stallWriter, r *http.Request, err error) {
	if w.begun {
		if r.Context().Err() == nil { // a receiver closes the connection to skip a file, and logs its own failures
			t.log.WarnContext(r.Context(), "artifact not sent", slog.String("artifact", r.URL.Path), slog.Any("err", err))
		}
		panic(http.ErrAbortHandler)
	}
	status := http.StatusInternalServerError
	for _, s := range statuses {
		if errors.Is(err, s.kind) {
			status = s.status
			break
		}
	}
	http.Error(w, err.Error(), status)
}

func (t *Transfers) sendImage(w http.ResponseWriter, r *http.Request, from int64) error {
	return t.sendParts(w, r, func(size int64) ([]store.Range, error) {
		if from > size {
			return nil, errdefs.Invalidf("offset %d: the image has only %d bytes", from, size)
		}
		return []store.Range{{Off: from, Bytes: size - from}}, nil
	})
}

func (t *Transfers) sendRanges(w http.ResponseWriter, r *http.Request) error {
	return t.sendParts(w, r, func(size int64) ([]store.Range, error) { return readRanges(bufio.NewReader(r.Body), size) })
}

// readRanges decodes a list of ranges of a file. They must be sorted and must not overlap.
func readRanges(r io.Reader, size int64) (ranges []store.Range, err error) {
	for end := int64(0); len(ranges) <= maxRanges; {
		var next store.Range
		switch err := binary.Read(r, binary.BigEndian, &next); {
		case errors.Is(err, io.EOF):
			return ranges, nil
		case err != nil:
			return nil, errdefs.Invalidf("read the ranges: %v", err)
		case next.Off < end || next.Bytes <= 0 || next.Bytes > size-next.Off:
			return nil, errdefs.Invalidf("invalid range of %d bytes at offset %d, after %d of %d bytes", next.Bytes, next.Off, end, size)
		}
		ranges, end = append(ranges, next), next.Off+next.Bytes
	}
	return nil, errdefs.Invalidf("more than %d ranges", maxRanges)
}

// sendParts sends an image's record, and the ranges that choose returns for its size.
func (t *Transfers) sendParts(w http.ResponseWriter, r *http.Request, choose func(size int64) ([]store.Range, error)) error {
	im, f, err := t.cfg.Images.Open(r.Context(), r.PathValue("digest"))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	ranges, err := choose(im.Bytes)
	if err != nil {
		return fmt.Errorf("image %s: %w", im.Digest, err)
	}
	if err := writeHead(w, im); err != nil {
		return err
	}
	// Copy in chunks, so that each write gets its own deadline.
	buf := make([]byte, 1<<20)
	for _, part := range ranges {
		if _, err := io.CopyBuffer(onlyWriter{w}, io.NewSectionReader(onlyReaderAt{f}, part.Off, part.Bytes), buf); err != nil {
			return err
		}
	}
	return nil
}

// sendIndex flushes the record first. A receiver without a related image then closes the connection, which stops the hashing.
func (t *Transfers) sendIndex(w http.ResponseWriter, r *http.Request) error {
	im, err := t.cfg.Images.Get(r.Context(), r.PathValue("digest"))
	if err != nil {
		return err
	}
	if err := errors.Join(writeHead(w, im), http.NewResponseController(w).Flush()); err != nil {
		return err
	}
	err = t.cfg.Images.WriteIndex(r.Context(), im.Digest, w)
	if r.Context().Err() != nil {
		return nil //nolint:nilerr // the receiver does not need the index
	}
	return err
}

// onlyWriter and onlyReaderAt hide the methods that would copy everything in one call.
type (
	onlyWriter   struct{ io.Writer }
	onlyReaderAt struct{ io.ReaderAt }
)

func (t *Transfers) sendCheckpoint(w http.ResponseWriter, r *http.Request, from int64) error {
	id, first := r.PathValue("id"), r.URL.Query().Get("file")
	held, err := t.cfg.Checkpoints.Hold(id)
	if err != nil {
		return err
	}
	defer held.Release()
	if err := held.Damage(); err != nil {
		return err
	}
	settings, err := t.cfg.Settings(id)
	if err != nil {
		return err
	}
	if err := writeHead(w, &checkpoint.Head{Manifest: held.Manifest, Parcel: settings, Checksums: held.Checksums()}); err != nil {
		return err
	}
	return held.SendFrom(r.Context(), w, first, from)
}

func writeHead(w io.Writer, head any) error {
	raw, err := json.Marshal(head)
	if err != nil {
		return err
	}
	_, err = w.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(raw))), raw...)) //nolint:gosec // far below 2^32
	return err
}

// readHead reads a header that writeHead wrote, up to a size limit.
func readHead(r io.Reader, limit int) ([]byte, error) {
	var n [4]byte
	if _, err := io.ReadFull(r, n[:]); err != nil {
		return nil, errdefs.Unavailablef("the response was interrupted: %v", err)
	}
	size := binary.BigEndian.Uint32(n[:])
	if uint64(size) > uint64(limit) { //nolint:gosec // not negative
		return nil, errdefs.Invalidf("header of %d bytes: expected at most %d", size, limit)
	}
	raw, err := io.ReadAll(io.LimitReader(r, int64(size))) // allocates only as data arrives
	if err == nil && len(raw) < int(size) {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		return nil, errdefs.Unavailablef("the response was interrupted: %v", err)
	}
	return raw, nil
}
