package guest

import (
	"math"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// The default size of a terminal.
const (
	defaultCols = 80
	defaultRows = 24
)

// winsize converts a requested size, with defaults and limits.
func winsize(size *process.PTY_Size) *unix.Winsize {
	clamp := func(n uint32, fallback uint16) uint16 {
		if n == 0 {
			return fallback
		}
		return uint16(min(n, math.MaxUint16))
	}
	return &unix.Winsize{Col: clamp(size.GetCols(), defaultCols), Row: clamp(size.GetRows(), defaultRows)}
}
