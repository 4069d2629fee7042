package guest

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"strconv"
	"strings"
	"syscall"
)

// maxDiscard limits how much of a rejected upload is read and discarded. Without that, the client would see a broken connection instead of
// the error.
const maxDiscard = 1 << 30

// httpError is an error with an HTTP status.
type httpError struct {
	status  int
	message string
}

func (e *httpError) Error() string { return e.message }

func httpErrorf(status int, format string, args ...any) *httpError {
	return &httpError{status: status, message: fmt.Sprintf(format, args...)}
}

// statusOf maps an OS error to an HTTP status.
func statusOf(err error) int {
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return http.StatusNotFound
	case errors.Is(err, fs.ErrPermission), errors.Is(err, syscall.EROFS):
		return http.StatusForbidden
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return http.StatusInsufficientStorage
	case errors.Is(err, syscall.ENOTDIR), errors.Is(err, syscall.EISDIR), errors.Is(err, syscall.ENAMETOOLONG),
		errors.Is(err, syscall.ELOOP), errors.Is(err, syscall.EINVAL), errors.Is(err, syscall.ENXIO):
		return http.StatusBadRequest
	}
	return http.StatusInternalServerError
}

// writeError writes an error response in envd's format.
func writeError(w http.ResponseWriter, err error) {
	var known *httpError
	if !errors.As(err, &known) {
		known = &httpError{status: statusOf(err), message: err.Error()}
		if known.status == http.StatusInsufficientStorage {
			known.message = "not enough disk space available: " + known.message
		}
	}
	writeJSON(w, known.status, map[string]any{"code": known.status, "message": known.message})
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	body, err := json.Marshal(v)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	h := w.Header()
	h.Set("Content-Type", "application/json; charset=utf-8")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Content-Length", strconv.Itoa(len(body)+1))
	w.WriteHeader(status)
	_, _ = w.Write(append(body, '\n'))
}

// rejectUpload drains the body of an upload and responds with an error.
func rejectUpload(w http.ResponseWriter, r *http.Request, err error) {
	_, _ = io.CopyN(io.Discard, r.Body, maxDiscard)
	writeError(w, err)
}

// decodeJSON decodes a body of up to limit bytes. An empty body leaves v unchanged.
func decodeJSON(w http.ResponseWriter, r *http.Request, limit int64, v any) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if err != nil {
		if tooLarge := (*http.MaxBytesError)(nil); errors.As(err, &tooLarge) {
			return httpErrorf(http.StatusRequestEntityTooLarge, "the body is larger than %d bytes", limit)
		}
		return httpErrorf(http.StatusBadRequest, "read the body: %v", err)
	}
	if len(strings.TrimSpace(string(body))) == 0 {
		return nil
	}
	if err := json.Unmarshal(body, v); err != nil {
		return httpErrorf(http.StatusBadRequest, "the body is not the expected JSON: %v", err)
	}
	return nil
}
