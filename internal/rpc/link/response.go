package link

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// RemoteError is an error response from the accepting end of a stream. errors.Is matches its original errdefs kind, and
// syscall.ECONNREFUSED if nothing listens on a guest's port.
type RemoteError struct {
	text string
	is   []error
}

// Error returns the remote message.
func (e *RemoteError) Error() string { return e.text }

// Unwrap returns the sentinel errors that the remote error matched.
func (e *RemoteError) Unwrap() []error { return e.is }

// marks returns the sentinel errors that cross the wire. Each is one bit in the response's second and third bytes, so the order is fixed.
func marks() []error {
	return []error{
		errdefs.ErrNotFound, errdefs.ErrConflict, errdefs.ErrInvalid, errdefs.ErrExhausted, errdefs.ErrUnavailable,
		errdefs.ErrDenied, errdefs.ErrUnsupported, syscall.ECONNREFUSED, syscall.EHOSTUNREACH, syscall.ETIMEDOUT, ErrDuplicate,
		errdefs.ErrSaving,
	}
}

const (
	responseOK    = 0
	responseError = 1
	responseHead  = 5 // status, marks, length of the text
	maxErrorText  = 1 << 10
)

// encodeResponse encodes the response to a head: a 0 byte, or a 1 byte followed by the error's marks and up to 1 KiB of its text.
func encodeResponse(err error) []byte {
	if err == nil {
		return []byte{responseOK}
	}
	var bits uint16
	for i, mark := range marks() {
		if errors.Is(err, mark) {
			bits |= 1 << i
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		bits |= 1 << slices.Index(marks(), errdefs.ErrUnavailable) // the remote deadline expired, not the caller's
	}
	text := err.Error()
	text = text[:min(len(text), maxErrorText)]
	b := binary.BigEndian.AppendUint16([]byte{responseError}, bits)
	b = binary.BigEndian.AppendUint16(b, uint16(len(text))) //nolint:gosec // truncated above
	return append(b, text...)
}

// WriteResponse sends the result of a request on a connection that is not a link. ReadResponse receives it.
func WriteResponse(w io.Writer, result error) error {
	_, err := w.Write(encodeResponse(result))
	return err
}

// ReadResponse returns nil, a *RemoteError, or the failure of the connection.
func ReadResponse(r io.Reader) error { return readResponse(r) }

// readResponse reads exactly one response. It returns a *RemoteError for an error response.
func readResponse(r io.Reader) error {
	var head [responseHead]byte
	if _, err := io.ReadFull(r, head[:1]); err != nil {
		return cutShort(err)
	}
	switch head[0] {
	case responseOK:
		return nil
	case responseError:
	default:
		return errdefs.Invalidf("response to a stream's head starts with %d: expected 0 or 1", head[0])
	}
	if _, err := io.ReadFull(r, head[1:]); err != nil {
		return cutShort(err)
	}
	size := binary.BigEndian.Uint16(head[3:])
	if size > maxErrorText {
		return errdefs.Invalidf("error of %d bytes: at most %d are allowed", size, maxErrorText)
	}
	text := make([]byte, size)
	if _, err := io.ReadFull(r, text); err != nil {
		return cutShort(err)
	}
	remote := &RemoteError{text: string(text)}
	bits := binary.BigEndian.Uint16(head[1:])
	for i, mark := range marks() {
		if bits&(1<<i) != 0 {
			remote.is = append(remote.is, mark)
		}
	}
	return remote
}

// cutShort returns ErrUnavailable for a stream that failed before its response.
func cutShort(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return fmt.Errorf("the stream closed before its response: %w", errShort)
	}
	return fmt.Errorf("read response: %w: %w", errdefs.ErrUnavailable, err)
}
