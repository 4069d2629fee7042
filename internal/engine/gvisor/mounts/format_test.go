package mounts

import (
	"strings"
	"testing"

	"gvisor.dev/gvisor/pkg/state"
)

// TestCheckpointFormat pins the type names and field orders that released checkpoints contain.
func TestCheckpointFormat(t *testing.T) {
	for want, saved := range map[string]state.Type{
		"cloister.mappedFile: dentry":         (*mappedFile)(nil),
		"cloister.volumeFile: impl file":      (*volumeFile)(nil),
		"cloister.loadHook: kernel":           (*loadHook)(nil),
		"cloister.sharedFile: impl file root": (*sharedFile)(nil),
	} {
		if got := saved.StateTypeName() + ": " + strings.Join(saved.StateFields(), " "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
