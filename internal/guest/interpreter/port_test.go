package interpreter

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// The interpreter accepts the guest agent's token.
func TestPortIsPrivileged(t *testing.T) {
	if !types.IsPrivilegedPort(Port) {
		t.Errorf("proxies and networks do not guard port %d", Port)
	}
}
