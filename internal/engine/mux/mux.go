// Package mux combines a node's engines into one engine.Engine.
//
// Start uses the engine that the Spec names. Other calls go to the engine that has the guest. The package has no state, and is as safe for
// concurrent use as the engines are.
package mux

import (
	"context"
	"errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// Main is the default engine, for guests whose Spec names none.
type Main interface { //nolint:interfacebloat // it only combines the optional interfaces
	engine.Engine
	engine.Prestarter
	engine.Mounter
	engine.Addresser
	engine.LockHolder
	engine.Chowner
	engine.Freezer
	engine.Extractor
	engine.Versioner
	engine.Sharer
	engine.GPUWatcher
}

// Engines dispatches calls to several engines. Prestarts, and the calls about gVisor's versions and shared files, use the main engine.
type Engines struct {
	Main
	others map[types.Engine]engine.Engine
}

var (
	_ Main                   = (*Engines)(nil)
	_ engine.BootSnapshotter = (*Engines)(nil)
	_ engine.Meter           = (*Engines)(nil)
	_ engine.Salvager        = (*Engines)(nil)
)

// New combines a main engine with others.
func New(first Main, others map[types.Engine]engine.Engine) *Engines {
	return &Engines{Main: first, others: others}
}

// Start implements engine.Engine.
func (es *Engines) Start(ctx context.Context, spec engine.Spec) error {
	if spec.Engine == "" {
		return es.Main.Start(ctx, spec)
	}
	e, ok := es.others[spec.Engine]
	if !ok {
		return errdefs.Unsupportedf("this node has no engine %.40q: `cloister node ls` shows each node's engines", spec.Engine)
	}
	return e.Start(ctx, spec)
}

// Stop implements engine.Engine. It stops the guest in every engine.
func (es *Engines) Stop(ctx context.Context, id types.SandboxID) error {
	var errs []error
	for _, e := range es.others { // first, because the main engine would delete another engine's cgroup of that name
		errs = append(errs, e.Stop(ctx, id))
	}
	return errors.Join(append(errs, es.Main.Stop(ctx, id))...)
}

// List returns the guests of all engines. See engine.Engine.
func (es *Engines) List(ctx context.Context) ([]engine.Guest, error) {
	all, err := es.Main.List(ctx)
	for _, e := range es.others {
		if err != nil {
			return nil, err
		}
		var more []engine.Guest
		more, err = e.List(ctx)
		all = append(all, more...)
	}
	return all, err
}

// dispatch calls f for each engine until one does not return ErrNotFound.
func dispatch[T any](es *Engines, f func(engine.Engine) (T, error)) (T, error) {
	out, err := f(es.Main)
	for _, e := range es.others {
		if !errors.Is(err, errdefs.ErrNotFound) {
			break
		}
		out, err = f(e)
	}
	return out, err
}

// Wait implements engine.Engine.
func (es *Engines) Wait(ctx context.Context, id types.SandboxID) (engine.Exit, error) {
	return dispatch(es, func(e engine.Engine) (engine.Exit, error) { return e.Wait(ctx, id) })
}

// Killed implements engine.Engine.
func (es *Engines) Killed(ctx context.Context, id types.SandboxID) (engine.Killed, error) {
	return dispatch(es, func(e engine.Engine) (engine.Killed, error) { return e.Killed(ctx, id) })
}

// Stats implements engine.Engine.
func (es *Engines) Stats(ctx context.Context, id types.SandboxID) (engine.Stats, error) {
	return dispatch(es, func(e engine.Engine) (engine.Stats, error) { return e.Stats(ctx, id) })
}

// Save implements engine.Engine.
func (es *Engines) Save(ctx context.Context, id types.SandboxID, spec engine.SaveSpec) (engine.Saved, error) {
	return dispatch(es, func(e engine.Engine) (engine.Saved, error) { return e.Save(ctx, id, spec) })
}

// Thaw implements engine.Engine.
func (es *Engines) Thaw(ctx context.Context, id types.SandboxID) error {
	_, err := dispatch(es, func(e engine.Engine) (struct{}, error) { return struct{}{}, e.Thaw(ctx, id) })
	return err
}
