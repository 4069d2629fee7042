package wire

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// KindOfCode maps Connect codes to error kinds.
//
//nolint:gochecknoglobals // a table, never written
var KindOfCode = map[connect.Code]error{
	connect.CodeNotFound:           errdefs.ErrNotFound,
	connect.CodeInvalidArgument:    errdefs.ErrInvalid,
	connect.CodeOutOfRange:         errdefs.ErrInvalid,
	connect.CodeResourceExhausted:  errdefs.ErrExhausted,
	connect.CodeUnavailable:        errdefs.ErrUnavailable,
	connect.CodeDeadlineExceeded:   errdefs.ErrUnavailable,
	connect.CodeCanceled:           errdefs.ErrUnavailable,
	connect.CodeAborted:            errdefs.ErrConflict,
	connect.CodeFailedPrecondition: errdefs.ErrConflict,
	connect.CodeAlreadyExists:      errdefs.ErrConflict,
	connect.CodeDataLoss:           errdefs.Crashed("engine crashed"),
	connect.CodeUnimplemented:      errdefs.ErrUnsupported,
	connect.CodePermissionDenied:   errdefs.ErrDenied,
	connect.CodeUnauthenticated:    errdefs.ErrDenied,
}

// codeOfKind is the reverse mapping. The first matching kind wins.
//
//nolint:gochecknoglobals // a table, never written
var codeOfKind = []struct {
	kind error
	code connect.Code
}{
	{errdefs.ErrCrashed, connect.CodeDataLoss},
	{errdefs.ErrNotFound, connect.CodeNotFound},
	{errdefs.ErrConflict, connect.CodeFailedPrecondition},
	{errdefs.ErrInvalid, connect.CodeInvalidArgument},
	{errdefs.ErrExhausted, connect.CodeResourceExhausted},
	{errdefs.ErrUnavailable, connect.CodeUnavailable},
	{errdefs.ErrDenied, connect.CodePermissionDenied},
	{errdefs.ErrUnsupported, connect.CodeUnimplemented},
}

// NodeError is a node's error, with the kind that its code maps to.
type NodeError struct {
	Kind error
	Text string
	err  error
}

func (e *NodeError) Error() string { return e.Text }

func (e *NodeError) Unwrap() []error { return []error{e.Kind, e.err} }

// FromNode maps a node's error to an error kind. An error that already has a kind, as from an in-process node, is returned unchanged.
func FromNode(node types.NodeID, err error) error {
	if err == nil {
		return nil
	}
	for _, k := range codeOfKind {
		if errors.Is(err, k.kind) {
			return err
		}
	}
	if connectErr, ok := errors.AsType[*connect.Error](err); ok {
		kind, ok := KindOfCode[connectErr.Code()]
		if !ok {
			return err
		}
		text := connectErr.Message()
		if text == "" {
			text = connectErr.Code().String()
		}
		switch {
		case kind != errdefs.ErrUnavailable: //nolint:errorlint // an entry of the table above
		case connect.IsWireError(err): // the node has responded
			text = "node " + string(node) + ": " + text
		case connectErr.Code() == connect.CodeDeadlineExceeded: // it may be waiting for a peer or the bucket
			text = "node " + string(node) + " did not respond in time"
		default:
			text = "node " + string(node) + " is unreachable: " + text
		}
		return &NodeError{Kind: kind, Text: text, err: err}
	}
	if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return &NodeError{Kind: errdefs.ErrUnavailable, Text: "node " + string(node) + " did not respond in time", err: err}
	}
	return err
}

// NoResponse reports whether a call failed without a response from the node. The node may still have executed the call.
func NoResponse(err error) bool {
	if err == nil || errors.Is(err, errdefs.ErrUnavailable) || connect.IsWireError(err) {
		return false
	}
	connectErr, ok := errors.AsType[*connect.Error](err)
	return ok && KindOfCode[connectErr.Code()] == errdefs.ErrUnavailable || errors.Is(err, context.DeadlineExceeded) //nolint:errorlint // an entry of the table
}

// CodeOf returns the Connect code for an error's kind.
func CodeOf(err error) (connect.Code, bool) {
	for _, k := range codeOfKind {
		if errors.Is(err, k.kind) {
			return k.code, true
		}
	}
	return connect.CodeInternal, false
}

// codedError is an error with a Connect code. Its message has no code prefix, because in-process callers show it to users.
type codedError struct {
	err  error
	code connect.Code
}

func (e *codedError) Error() string { return e.err.Error() }
func (e *codedError) Unwrap() error { return e.err }

// As converts the error to a *connect.Error for the wire.
func (e *codedError) As(target any) bool {
	t, ok := target.(**connect.Error)
	if ok {
		*t = connect.NewError(e.code, e.err)
	}
	return ok
}

// ToConnectError attaches the Connect code to an error that a service returns. An in-process caller can still test its kind. Services do
// not call it: WithCodes and the local clients do.
func ToConnectError(err error) error {
	if err == nil {
		return nil
	}
	code, known := CodeOf(err)
	switch {
	case known:
	case errors.Is(err, context.Canceled):
		code = connect.CodeCanceled
	case errors.Is(err, context.DeadlineExceeded):
		code = connect.CodeDeadlineExceeded
	}
	return &codedError{err: err, code: code}
}

// WithCodes returns the option that applies ToConnectError to every error of a service's handler.
func WithCodes() connect.HandlerOption { return connect.WithInterceptors(codeInterceptor{}) }

type codeInterceptor struct{}

func (codeInterceptor) WrapUnary(next connect.UnaryFunc) connect.UnaryFunc {
	return func(ctx context.Context, req connect.AnyRequest) (connect.AnyResponse, error) {
		return withCode(next(ctx, req))
	}
}

func (codeInterceptor) WrapStreamingHandler(next connect.StreamingHandlerFunc) connect.StreamingHandlerFunc {
	return func(ctx context.Context, conn connect.StreamingHandlerConn) error {
		err := next(ctx, conn)
		if _, ok := err.(*connect.Error); ok { //nolint:errorlint // only the stream's own errors, such as that of a malformed request
			return err
		}
		return ToConnectError(err)
	}
}

func (codeInterceptor) WrapStreamingClient(next connect.StreamingClientFunc) connect.StreamingClientFunc {
	return next
}

func withCode[Response any](resp Response, err error) (Response, error) {
	return resp, ToConnectError(err)
}
