package gvisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"gvisor.dev/gvisor/pkg/sentry/control/controlapi"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/bases"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/mapped"
	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// A stream omits the memory that its guest maps from bases that the receiver has. Its manifest then has the table of that memory.

// SharedFiles implements engine.Sharer.
func (e *Engine) SharedFiles(id types.SandboxID) []string {
	return (&guest{bundle: e.bundle(id)}).baseLinks()
}

// keptBases returns the guest's bases that the receiver has.
func (s *saveOp) keptBases() []string {
	return slices.DeleteFunc(s.g.baseLinks(), func(name string) bool { return !slices.Contains(s.spec.Omit, name) })
}

// keepBases freezes the guest, and gives it its own copy of the bases that the receiver lacks.
func (s *saveOp) keepBases(ctx context.Context) error {
	names, copied := s.keptBases(), int64(0)
	if len(names) == 0 {
		return nil
	}
	if len(names) < len(s.g.baseLinks()) {
		copied = s.e.mappedBytes(ctx, s.g)
	}
	release, err := s.e.headroom.reserve(ctx, copied, s.e.cgroups.Available)
	if err != nil {
		return err
	}
	defer release()
	if err := s.e.freeze(ctx, s.g); err != nil {
		return err
	}
	if err := s.e.callWith(ctx, s.g, mapped.CallKeep, &names, &s.table); err != nil {
		return err
	}
	if s.table.Bases = names; len(s.table.Extents) > bases.MaxExtents {
		s.table = bases.Table{}
		return s.e.unshare(ctx, s.g, s.e.mappedBytes(ctx, s.g))
	}
	return s.table.Check()
}

// saveOwn saves a guest without the memory in s.table.
func (s *saveOp) saveOwn(ctx context.Context, opts *controlapi.SaveOpts) error {
	var omitted int64
	err := s.e.callWith(ctx, s.g, mapped.CallSaveOwn, opts, &omitted)
	if err == nil && omitted != bases.Bytes(s.table.Extents) { // a guest can only lose mapped pages
		err = errors.New("the guest's memory changed during the save")
	}
	return err
}

// offerStreamBases precedes the restore of a stream.
func (s *startOp) offerStreamBases(ctx context.Context) error {
	g, o := &guest{id: s.spec.ID, bundle: s.bundle}, &mapped.Offer{Table: s.receiver.omitted, Partial: true}
	if len(o.Bases) == 0 {
		return nil
	}
	defer func() { closefds.All(o.Files) }()
	for _, name := range o.Bases {
		path, ok := s.spec.StreamShared[name]
		if !ok {
			return errdefs.Invalidf("the stream omits memory that this node lacks")
		}
		f, err := os.Open(path) //nolint:gosec // the caller's path
		if err != nil {
			return fmt.Errorf("open a base: %w", err)
		}
		o.Files, o.Copy = append(o.Files, f), o.Copy || g.linkBases(filepath.Dir(path), []string{name}) != nil
	}
	return s.e.callWith(ctx, g, mapped.CallOffer, o, nil)
}
