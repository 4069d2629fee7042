package ldisc

import (
	"context"

	"gvisor.dev/gvisor/pkg/state"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/saved"
)

// StateTypeName implements state.Type.
func (*Discipline) StateTypeName() string { return "cloister.ldisc.Discipline" }

// StateFields implements state.Type.
func (d *Discipline) StateFields() []string { return saved.Fields(d) }

// StateSave implements state.SaverLoader.
func (d *Discipline) StateSave(to state.Sink) { saved.Save(d, to) }

// StateLoad implements state.SaverLoader.
func (d *Discipline) StateLoad(_ context.Context, from state.Source) { saved.Load(d, from) }
