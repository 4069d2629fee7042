// Package diskclaim lets code that writes for a tenant ask for the disk space, without knowing the tenant or the node's limits. The caller that
// knows both puts a Claim into the context. The package has no state.
package diskclaim

import "context"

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

// From returns the context's claim, or one that admits everything.
func From(ctx context.Context) Claim {
	if c, ok := ctx.Value(key{}).(Claim); ok {
		return c
	}
	return unlimited{}
}

type unlimited struct{}

func (unlimited) Reserve(int64) error { return nil }

func (unlimited) Use(int64) error { return nil }
