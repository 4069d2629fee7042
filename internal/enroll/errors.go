package enroll

import (
	"errors"
	"net"
	"net/http"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/sandbox"
)

// joinError says which it was: nobody there, the wrong server, or what the right one answered.
func joinError(err error) error {
	if errors.Is(err, sandbox.ErrDenied) {
		return denied(err)
	}
	if _, ok := errors.AsType[*net.OpError](err); ok {
		return sandbox.Unavailablef("nobody answers there (%v): is the address right, does the server run, and is its cluster port open to this machine?", rootCause(err))
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return sandbox.Unavailablef("what answers there does not speak TLS: want the server's cluster port, which is %s by default", defaultClusterPort)
	}
	answer, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}
	return KindOf(answer)
}

// denied is the reason why the handshake was refused, without what net/http puts around it.
func denied(err error) error {
	why := err
	for e := err; e != nil && e != sandbox.ErrDenied; e = errors.Unwrap(e) { //nolint:errorlint // the end of the chain is the kind itself
		if errors.Is(e, sandbox.ErrDenied) {
			why = e
		}
	}
	return why
}

// rootCause is the innermost error.
func rootCause(err error) error {
	for {
		next := errors.Unwrap(err)
		if next == nil {
			return err
		}
		err = next
	}
}

// KindOf gives what a server answered its kind.
func KindOf(answer *connect.Error) error {
	text := answer.Message()
	switch answer.Code() { //nolint:exhaustive // the rest has no kind
	case connect.CodePermissionDenied, connect.CodeUnauthenticated:
		return sandbox.Deniedf("%s", text)
	case connect.CodeFailedPrecondition, connect.CodeAlreadyExists:
		return sandbox.Conflictf("%s", text)
	case connect.CodeInvalidArgument:
		return sandbox.Invalidf("%s", text)
	case connect.CodeUnimplemented:
		return sandbox.Unsupportedf("%s", text)
	case connect.CodeNotFound:
		return sandbox.NotFoundf("%s", text)
	case connect.CodeResourceExhausted:
		return sandbox.Exhaustedf("%s", text)
	case connect.CodeUnavailable, connect.CodeDeadlineExceeded:
		return sandbox.Unavailablef("%s", text)
	}
	return answer
}

// InviteError says why a server does not let the machine in.
func InviteError(at string, err error) error {
	answer, ok := errors.AsType[*connect.Error](err)
	switch {
	case ok && answer.Code() == connect.CodeUnimplemented:
		return sandbox.Unsupportedf("the server at %s knows no machines that are launched: launch it as well, by `cloister launch` of this version", at)
	case ok:
		return joinError(err)
	case errors.Is(err, sandbox.ErrDenied):
		return err
	}
	return sandbox.Unavailablef("%s: %v", at, rootCause(err))
}
