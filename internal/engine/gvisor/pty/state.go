package pty

import (
	"context"

	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/ldisc"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/saved"
)

// Install registers the types that checkpoints contain. Call it before the kernel is created.
func Install() {
	for _, t := range savedTypes() {
		state.Register(t)
	}
}

func savedTypes() []state.Type {
	return []state.Type{(*devpts)(nil), (*filesystem)(nil), (*directory)(nil), (*device)(nil), (*terminal)(nil), (*file)(nil), (*ldisc.Discipline)(nil)}
}

func (*devpts) StateTypeName() string                            { return "cloister.pty.devpts" }
func (p *devpts) StateFields() []string                          { return saved.Fields(p) }
func (p *devpts) StateSave(to state.Sink)                        { saved.Save(p, to) }
func (p *devpts) StateLoad(_ context.Context, from state.Source) { saved.Load(p, from) }

func (*filesystem) StateTypeName() string                            { return "cloister.pty.filesystem" }
func (f *filesystem) StateFields() []string                          { return saved.Fields(f) }
func (f *filesystem) StateSave(to state.Sink)                        { saved.Save(f, to) }
func (f *filesystem) StateLoad(_ context.Context, from state.Source) { saved.Load(f, from) }

func (*directory) StateTypeName() string                            { return "cloister.pty.directory" }
func (d *directory) StateFields() []string                          { return saved.Fields(d) }
func (d *directory) StateSave(to state.Sink)                        { saved.Save(d, to) }
func (d *directory) StateLoad(_ context.Context, from state.Source) { saved.Load(d, from) }

func (*device) StateTypeName() string                            { return "cloister.pty.device" }
func (d *device) StateFields() []string                          { return saved.Fields(d) }
func (d *device) StateSave(to state.Sink)                        { saved.Save(d, to) }
func (d *device) StateLoad(_ context.Context, from state.Source) { saved.Load(d, from) }

func (*terminal) StateTypeName() string                            { return "cloister.pty.terminal" }
func (t *terminal) StateFields() []string                          { return saved.Fields(t) }
func (t *terminal) StateSave(to state.Sink)                        { saved.Save(t, to) }
func (t *terminal) StateLoad(_ context.Context, from state.Source) { saved.Load(t, from) }

func (*file) StateTypeName() string                            { return "cloister.pty.file" }
func (f *file) StateFields() []string                          { return saved.Fields(f) }
func (f *file) StateSave(to state.Sink)                        { saved.Save(f, to) }
func (f *file) StateLoad(_ context.Context, from state.Source) { saved.Load(f, from) }
