// Package diskclaim lets code that writes for a project reserve the disk space, without knowing the project or the node's limits. The caller
// that knows both puts a Claim into the context, or exempts the write with Without.
package diskclaim

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
)

// EntryBytes is the space that an empty file or directory is charged.
const EntryBytes = 4 << 10

// Claim is the disk space of one operation. It is safe for concurrent use. A rejection matches syscall.ENOSPC.
type Claim interface {
	// Reserve sets bytes aside for what the operation writes next. It replaces the previous reservation.
	Reserve(bytes int64) error
	// Use charges bytes that are about to be written. It reserves them if necessary.
	Use(bytes int64) error
}

// Grower is a disk whose file system may be able to grow.
type Grower interface {
	// Grow makes bytes available in dir, if it can. The caller detects a lack of space.
	Grow(dir string, bytes int64)
}

type key struct{}

var required atomic.Bool //nolint:gochecknoglobals // set once by a test binary

// Require makes every write without a claim fail. The tests of the packages that open claims call it.
func Require() { required.Store(true) }

// With returns a context whose writes belong to a claim.
func With(ctx context.Context, c Claim) context.Context { return context.WithValue(ctx, key{}, c) }

// Without returns a context for writes that take no space from the node, or that may use its reserve.
func Without(ctx context.Context) context.Context { return With(ctx, fixed{}) }

// From returns the context's claim. A missing one admits everything, unless Require was called.
func From(ctx context.Context) Claim {
	if c, ok := ctx.Value(key{}).(Claim); ok {
		return c
	}
	if required.Load() {
		return fixed{errors.New("write without a claim: use diskclaim.With or diskclaim.Without")}
	}
	return fixed{}
}

// Writer returns a writer that charges the context's claim before each write to w.
func Writer(ctx context.Context, w io.Writer) io.Writer { return writer{w, From(ctx)} }

type writer struct {
	to    io.Writer
	claim Claim
}

func (w writer) Write(p []byte) (int, error) {
	if err := w.claim.Use(int64(len(p))); err != nil {
		return 0, err
	}
	return w.to.Write(p)
}

// fixed gives the same response to every call.
type fixed struct{ err error }

func (f fixed) Reserve(int64) error { return f.err }

func (f fixed) Use(int64) error { return f.err }
