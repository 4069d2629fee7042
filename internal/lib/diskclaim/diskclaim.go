// Package diskclaim lets code that writes for a tenant ask for the disk space, without knowing the tenant or the node's limits. The caller that
// knows both puts a Claim into the context. The package has no state.
package diskclaim

import (
	"context"
	"io"
)

// EntryBytes is the space that an empty file or directory is charged.
const EntryBytes = 4 << 10

// Claim is the disk space of one operation. It is safe for concurrent use. A refusal matches syscall.ENOSPC.
type Claim interface {
	// Reserve sets bytes aside for what the operation writes next. It replaces the previous reservation.
	Reserve(bytes int64) error
	// Use charges bytes that are about to be written. It reserves them if necessary.
	Use(bytes int64) error
}

type key struct{}

// With returns a context whose writes belong to a claim.
func With(ctx context.Context, c Claim) context.Context { return context.WithValue(ctx, key{}, c) }

// Without returns a context for writes that take no space from the node.
func Without(ctx context.Context) context.Context { return With(ctx, unlimited{}) }

// From returns the context's claim, or one that admits everything.
func From(ctx context.Context) Claim {
	if c, ok := ctx.Value(key{}).(Claim); ok {
		return c
	}
	return unlimited{}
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

type unlimited struct{}

func (unlimited) Reserve(int64) error { return nil }

func (unlimited) Use(int64) error { return nil }
