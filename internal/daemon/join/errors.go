package join

import (
	"errors"
	"net"
	"net/http"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// joinError distinguishes an unreachable address, the wrong server, and an error response from the right one.
func joinError(err error) error {
	if errors.Is(err, errdefs.ErrDenied) {
		return denied(err)
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return errdefs.Unavailablef("cannot connect (%v): check the address, that the server is running, and that this host can reach its cluster port", rootCause(err))
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return errdefs.Unavailablef("this port does not use TLS: specify the server's cluster port (%s by default)", defaultClusterPort)
	}
	answer, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	return KindOf(answer)
}

// denied returns the reason for a rejected handshake, without the wrapping of net/http.
func denied(err error) error {
	why := err
	for e := err; e != nil && e != errdefs.ErrDenied; e = errors.Unwrap(e) { //nolint:errorlint // the last error in the chain is the kind itself
		if errors.Is(e, errdefs.ErrDenied) {
			why = e
		}
	}
	return why
}

// rootCause returns the innermost error.
func rootCause(err error) error {
	for {
		next := errors.Unwrap(err)
		if next == nil {
			return err
		}
		err = next
	}
}

// KindOf converts a server's error response to an errdefs kind.
func KindOf(answer *connect.Error) error {
	text := answer.Message()
	switch answer.Code() { //nolint:exhaustive // the rest has no kind
	case connect.CodePermissionDenied, connect.CodeUnauthenticated:
		return errdefs.Deniedf("%s", text)
	case connect.CodeFailedPrecondition, connect.CodeAlreadyExists:
		return errdefs.Conflictf("%s", text)
	case connect.CodeInvalidArgument:
		return errdefs.Invalidf("%s", text)
	case connect.CodeUnimplemented:
		return errdefs.Unsupportedf("%s", text)
	case connect.CodeNotFound:
		return errdefs.NotFoundf("%s", text)
	case connect.CodeResourceExhausted:
		return errdefs.Exhaustedf("%s", text)
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded:
		return errdefs.Unavailablef("%s", text)
	case connect.CodeUnknown, connect.CodeInternal:
		if !connect.IsWireError(answer) { // the connection closed during the response
			return errdefs.Unavailablef("%s", text)
		}
	}
	return answer
}

// InviteError explains a failed invitation request.
func InviteError(at string, err error) error {
	answer, ok := errors.AsType[*connect.Error](err)
	switch {
	case ok && answer.Code() == connect.CodeUnimplemented:
		return errdefs.Unsupportedf("the server at %s does not accept launched hosts: start it with `cloister launch` of this version", at)
	case ok:
		return joinError(err)
	case errors.Is(err, errdefs.ErrDenied):
		return err
	}
	return errdefs.Unavailablef("%s: %v", at, rootCause(err))
}
