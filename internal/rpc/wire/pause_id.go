package wire

import (
	"crypto/rand"
	"math"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/types"
)

const pausePrefix = "pause-"

// NewPauseID returns a unique ID for the checkpoint of a pause: pause-SANDBOX-GENERATION-RANDOM. Until peers need grants, only the
// random part keeps other nodes from fetching the checkpoint.
func NewPauseID(id types.SandboxID, generation int64) string {
	const secret = 16 // 80 bits of rand.Text; the ID stays within its length limit for any generation
	return pausePrefix + string(id) + "-" + strconv.FormatInt(generation, 10) + "-" + strings.ToLower(rand.Text()[:secret])
}

// ParsePauseID returns the arguments of NewPauseID. An ID without a generation counts as the latest.
func ParsePauseID(checkpoint string) (types.SandboxID, int64) {
	id, rest, _ := strings.Cut(strings.TrimPrefix(checkpoint, pausePrefix), "-")
	number, _, _ := strings.Cut(rest, "-")
	generation, err := strconv.ParseInt(number, 10, 64)
	if err != nil {
		generation = math.MaxInt64
	}
	return types.SandboxID(id), generation
}
