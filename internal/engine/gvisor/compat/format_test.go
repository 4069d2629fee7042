package compat

import (
	"reflect"
	"strings"
	"testing"
)

// TestCheckpointFormat pins the type name and field order that released checkpoints contain.
func TestCheckpointFormat(t *testing.T) {
	var n *networks
	if got, want := n.StateTypeName()+": "+strings.Join(n.StateFields(), " "), "cloister.networks: kernel spaces stacks plans"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := reflect.TypeFor[networks]().NumField(); got != len(n.StateFields()) {
		t.Errorf("the struct has %d fields: a checkpoint's hash of the types includes those that are not saved", got)
	}
}
