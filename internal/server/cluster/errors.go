package cluster

import (
	"errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// ErrTemplateMissing means that a node lacks a sandbox's image or checkpoint and could not fetch it.
var ErrTemplateMissing = errors.New("the node does not have the template")

// marked is an error that also matches a second error, whose text is hidden.
type marked struct{ err, mark error }

// MarkedAs returns an error that has the text of err and matches both err and as.
func MarkedAs(err, as error) error { return marked{err, as} }

func (m marked) Error() string { return m.err.Error() }

func (m marked) Unwrap() []error { return []error{m.err, m.mark} }

// ErrNotSent means that a request was never sent, because the node is not connected.
var ErrNotSent = errors.New("the request was not sent to the node")

// ErrNotCreated marks an error without a kind after which no sandbox exists.
var ErrNotCreated = errors.New("no sandbox was created")

// ErrNoTarget marks the error of a move that no node accepts. A claim may help.
var ErrNoTarget = errors.New("no node accepts the move")

// IsNodeFault reports whether an error is the node's fault rather than the request's.
func IsNodeFault(err error) bool {
	if err == nil {
		return false
	}
	for _, kind := range []error{
		errdefs.ErrExhausted, errdefs.ErrInvalid, errdefs.ErrConflict, errdefs.ErrNotFound, errdefs.ErrUnsupported, errdefs.ErrDenied,
	} {
		if errors.Is(err, kind) {
			return false
		}
	}
	return true
}
