package httpio

import (
	"context"
	"errors"
	"net/http"
	"strconv"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/waitqueue"
)

// errTooLarge means that the body exceeds its limit. It has its own status and no errdefs kind.
var errTooLarge = errors.New("body too large")

// errTooSlow means that the body did not arrive in time. It has its own status and no errdefs kind.
var errTooSlow = errors.New("body too slow")

// ErrUnauthenticated means that the request has no valid credentials.
var ErrUnauthenticated = errors.New("unauthenticated")

// statusOfKind maps error kinds to HTTP statuses. Lack of capacity is 503, because the SDKs report 429 to users as a rate limit.
//
//nolint:gochecknoglobals // a table, never written
var statusOfKind = []struct {
	kind   error
	status int
}{
	{ErrUnauthenticated, http.StatusUnauthorized},
	{errTooLarge, http.StatusRequestEntityTooLarge},
	{errTooSlow, http.StatusRequestTimeout},
	{errdefs.ErrOutcomeUnknown, http.StatusGatewayTimeout},
	{errdefs.ErrInvalid, http.StatusBadRequest},
	{errdefs.ErrNotFound, http.StatusNotFound},
	{errdefs.ErrConflict, http.StatusConflict},
	{errdefs.ErrDenied, http.StatusForbidden},
	{errdefs.ErrUnsupported, http.StatusNotImplemented},
	{errdefs.ErrExhausted, http.StatusServiceUnavailable},
	{errdefs.ErrUnavailable, http.StatusServiceUnavailable},
	{context.DeadlineExceeded, http.StatusServiceUnavailable},
	{context.Canceled, statusClientClosed},
}

// statusClientClosed only appears in logs and metrics, because the client has disconnected.
const statusClientClosed = 499

// retrySeconds is the Retry-After of a 503 or 429.
const retrySeconds = 1

// Status returns the HTTP status of an error. An error of no known kind is 500.
func Status(err error) int {
	switch errdefs.CodeOf(err) {
	case errdefs.CodeIdempotencyUnknown:
		return http.StatusUnprocessableEntity
	case errdefs.CodeQuota, errdefs.CodeRateLimited: // E2B uses 429 for its limits
		return http.StatusTooManyRequests
	}
	for _, k := range statusOfKind {
		if errors.Is(err, k.kind) {
			return k.status
		}
	}
	return http.StatusInternalServerError
}

// errorBody is the body of every error response. The SDKs check code as well as the status.
type errorBody struct {
	Code    int    `json:"code"`
	Message string `json:"message"`
	// ErrorCode is a machine-readable reason, for errors that the status does not identify.
	ErrorCode string `json:"error_code,omitempty"`
}

// Message returns the text of an error for the client. It hides the details of internal errors.
func Message(err error) string {
	if Status(err) == http.StatusInternalServerError {
		return "internal error; see the server log"
	}
	return err.Error()
}

// Fail writes an error response and returns its status. For an internal error, the client only gets the request ID. It does not
// replace a ShouldRetryHeader.
func Fail(w http.ResponseWriter, err error) int {
	status := Status(err)
	message := err.Error()
	if status == http.StatusInternalServerError {
		message = "internal error; see the server log for request " + w.Header().Get(RequestIDHeader)
	}
	if status == http.StatusServiceUnavailable || status == http.StatusTooManyRequests {
		w.Header().Set("Retry-After", strconv.Itoa(retrySeconds))
	}
	if after := errdefs.RetryAfter(err); after > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(after.Seconds())))
	}
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", `Bearer realm="cloister"`)
	}
	hint := shouldRetry(status)
	if errdefs.CodeOf(err) == errdefs.CodeQuota || errors.Is(err, waitqueue.ErrWaited) { // a retry fails until a user frees some quota or room
		hint = "false"
	}
	if hint != "" && w.Header().Get(ShouldRetryHeader) == "" {
		w.Header().Set(ShouldRetryHeader, hint)
	}
	_ = JSON(w, status, errorBody{Code: status, Message: message, ErrorCode: errdefs.CodeOf(err)}) // a failure is always encodable
	return status
}

// ShouldRetryHeader tells the E2B SDKs whether to retry automatically. Without it they retry every 503 and 504, even for creates.
const ShouldRetryHeader = "Should-Retry"

// shouldRetry returns the value of ShouldRetryHeader. It is "false" if a retry would fail again or could take effect twice.
func shouldRetry(status int) string {
	switch status {
	case http.StatusServiceUnavailable, http.StatusTooManyRequests:
		return "true"
	case http.StatusInternalServerError, http.StatusRequestTimeout:
		return "" // unknown
	}
	return "false"
}

// FailWith writes an error response with an explicit status.
func FailWith(w http.ResponseWriter, status int, message string) {
	_ = JSON(w, status, errorBody{Code: status, Message: message}) // a failure is always encodable
}

// RequestIDHeader carries the ID that identifies a request in the log.
const RequestIDHeader = "X-Request-Id"
