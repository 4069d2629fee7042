package errdefs

import (
	"errors"
	"fmt"
	"time"
)

// The kinds of error. Each API maps a kind to its own code in one table. Any other error is an internal error.
var (
	// ErrNotFound means that the resource does not exist.
	ErrNotFound = errors.New("not found")
	// ErrConflict means that the resource's current state does not allow the operation.
	ErrConflict = errors.New("conflict")
	// ErrInvalid means that the caller's input is wrong. The message gives the value and what is expected.
	ErrInvalid = errors.New("invalid")
	// ErrExhausted means that there is no capacity. A retry, later or on another node, may succeed.
	ErrExhausted = errors.New("exhausted")
	// ErrUnavailable means that a required component is unreachable.
	ErrUnavailable = errors.New("unavailable")
	// ErrDenied means that the caller lacks permission.
	ErrDenied = errors.New("denied")
	// ErrUnsupported means that the engine or host does not support the operation.
	ErrUnsupported = errors.New("unsupported")
)

// ErrOutcomeUnknown accompanies a kind if the operation may or may not have been performed. A retry could perform it twice.
var ErrOutcomeUnknown = errors.New("outcome unknown")

// ErrInterrupted accompanies ErrUnavailable if a link broke during a call. Whether that leaves the outcome unknown depends on the call.
var ErrInterrupted = errors.New("call interrupted")

// ErrSaving accompanies ErrConflict while a running sandbox is stopped for a fork or a snapshot. The save has its own timeout, so a caller
// can retry until it gets another result.
var ErrSaving = errors.New("save in progress")

// ErrCrashed accompanies ErrConflict if a bug of the engine ended a guest while it was starting. A retry would probably fail in the same way.
var ErrCrashed = errors.New("engine crashed")

// Crashed returns an error with the given message that matches ErrConflict and ErrCrashed.
func Crashed(message string) error { return crashed(message) }

type crashed string

func (e crashed) Error() string { return string(e) }
func (crashed) Unwrap() []error { return []error{ErrConflict, ErrCrashed} }

// Error codes let clients distinguish errors of the same kind. They are E2B's unless noted.
const (
	// CodeIdempotencyMismatch means that an idempotency key was already used with a different request.
	CodeIdempotencyMismatch = "idempotency_request_mismatch"
	// CodeIdempotencyUnknown means that the outcome of the first request with an idempotency key is unknown.
	CodeIdempotencyUnknown = "idempotency_outcome_unknown"
	// CodeNoCapacity means that no node has capacity for the sandbox.
	CodeNoCapacity = "sandbox_capacity_unavailable"
	// CodeQuota means that a project's quota is reached, and CodeRateLimited that its creates per minute are. E2B has neither.
	CodeQuota       = "quota_reached"
	CodeRateLimited = "rate_limited"
	// CodeIsLeader means that a server can be removed once it has stepped down. E2B has no such code.
	CodeIsLeader = "server_is_leader"
	// CodeSecretLimit means that a project has reached its limit of secrets.
	CodeSecretLimit = "secret_limit_reached"
)

type coded struct {
	error
	code string
}

func (e *coded) Unwrap() error { return e.error }

// WithCode attaches a code to an error.
func WithCode(code string, err error) error { return &coded{error: err, code: code} }

// CodeOf returns the code of an error, or "".
func CodeOf(err error) string {
	if e, ok := errors.AsType[*coded](err); ok {
		return e.code
	}
	return ""
}

type timed struct {
	error
	after time.Duration
}

func (e *timed) Unwrap() error { return e.error }

// WithRetryAfter attaches the delay after which a retry may succeed.
func WithRetryAfter(after time.Duration, err error) error { return &timed{error: err, after: after} }

// RetryAfter returns the delay attached to an error, or 0.
func RetryAfter(err error) time.Duration {
	if e, ok := errors.AsType[*timed](err); ok {
		return e.after
	}
	return 0
}

// kinded is an error message with a kind.
type kinded struct {
	kind error
	text string
}

func (e *kinded) Error() string { return e.text }
func (e *kinded) Unwrap() error { return e.kind }

// NotFoundf returns an ErrNotFound whose message is only the formatted text.
func NotFoundf(format string, args ...any) error { return newKinded(ErrNotFound, format, args) }

// Conflictf returns an ErrConflict with the formatted text.
func Conflictf(format string, args ...any) error { return newKinded(ErrConflict, format, args) }

// Invalidf returns an ErrInvalid with the formatted text.
func Invalidf(format string, args ...any) error { return newKinded(ErrInvalid, format, args) }

// Exhaustedf returns an ErrExhausted with the formatted text.
func Exhaustedf(format string, args ...any) error { return newKinded(ErrExhausted, format, args) }

// Unavailablef returns an ErrUnavailable with the formatted text.
func Unavailablef(format string, args ...any) error { return newKinded(ErrUnavailable, format, args) }

// Deniedf returns an ErrDenied with the formatted text.
func Deniedf(format string, args ...any) error { return newKinded(ErrDenied, format, args) }

// Unsupportedf returns an ErrUnsupported with the formatted text.
func Unsupportedf(format string, args ...any) error { return newKinded(ErrUnsupported, format, args) }

func newKinded(kind error, format string, args []any) error {
	return &kinded{kind: kind, text: fmt.Sprintf(format, args...)}
}
