// Package matrix_test crosses every lifecycle operation with everything that a sandbox can have.
// To extend it, add a row to operations or a column to features.
package matrix_test

import (
	"slices"
	"strings"
	"testing"
)

// effect is what an operation does to a sandbox.
type effect int

const (
	// unchanged: the sandbox keeps running, as after a refused operation.
	unchanged effect = iota
	// readopted: the sandbox keeps running while its node's daemon restarts.
	readopted
	// restored: the sandbox continues from a checkpoint.
	restored
	// copied: the sandbox keeps running, and a second one starts from its checkpoint.
	copied
	deleted
)

// operation is a row of the matrix.
type operation struct {
	name   string
	effect effect
	// run returns the resulting sandbox: s, or its copy.
	run func(t *testing.T, s *subject) (*subject, error)
	// boots means that the result has new processes.
	boots bool
	// endsStreams means that a client that is attached to a command gets an error.
	endsStreams bool
	// refusals maps the features that rule the operation out to a part of its error message.
	refusals map[string]string
}

// feature is a column of the matrix. Only check is required.
type feature struct {
	name string
	// request changes the create request, and setup runs after the create.
	request, setup func(t *testing.T, s *subject)
	// paused runs while the sandbox is paused.
	paused func(t *testing.T, s *subject)
	// check runs after the operation. result is s, unless the effect is copied.
	check func(t *testing.T, s, result *subject, e effect)
}

func (ft feature) needsProcesses() bool {
	return slices.Contains([]string{inMemory, sharedLock, attached}, ft.name)
}

// TestMatrix runs each operation on a sandbox that has all features at once. A feature that rules the operation out gets a
// sandbox of its own, which must be unharmed after the refusal.
func TestMatrix(t *testing.T) {
	f := newFixture(t)
	t.Run("egress commands", func(t *testing.T) { egressCommands(t, f) })
	t.Run("egress defaults", func(t *testing.T) { egressDefaults(t, f) })
	for _, op := range operations() {
		t.Run(op.name, func(t *testing.T) {
			t.Run("done", func(t *testing.T) {
				s := f.newSubject(t, slices.DeleteFunc(features(), func(ft feature) bool { return op.refusals[ft.name] != "" || op.boots && ft.needsProcesses() }))
				s.streamsEnd = op.endsStreams
				result, err := op.run(t, s)
				if err != nil {
					t.Fatal(err)
				}
				checkAll(t, s, result, op.effect)
			})
			for _, ft := range features() {
				if want := op.refusals[ft.name]; want != "" {
					t.Run("refused", func(t *testing.T) { checkRefusal(t, f.newSubject(t, []feature{ft}), op, want) })
				}
			}
		})
	}
}

func checkRefusal(t *testing.T, s *subject, op operation, want string) {
	t.Helper()
	if _, err := op.run(t, s); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v; want an error containing %q", err, want)
	}
	checkAll(t, s, s, unchanged)
}

func checkAll(t *testing.T, s, result *subject, e effect) {
	t.Helper()
	for _, ft := range s.features {
		t.Run(ft.name, func(t *testing.T) { ft.check(t, s, result, e) })
	}
}
