package gvisor

import (
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentrymain"
)

// Maybe runs one of the engine's processes and exits, if this process was started as one. Otherwise it returns immediately. It must be the
// first call in main, and in TestMain if the tests use the engine.
func Maybe() { sentrymain.Maybe() }
