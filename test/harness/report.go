package harness

import (
	"cmp"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
)

// Seed returns the seed of a random test and logs it. The seed is the value of the named variable, or else of TEST_SEED, or else random.
func Seed(tb testing.TB, variable string) uint64 {
	tb.Helper()
	seed := rand.Uint64()                                                        //nolint:gosec // not a secret
	if text := cmp.Or(os.Getenv(variable), os.Getenv("TEST_SEED")); text != "" { //nolint:forbidigo // settings of the tests
		var err error
		if seed, err = strconv.ParseUint(text, 10, 64); err != nil {
			tb.Fatalf("%s or TEST_SEED: %v", variable, err)
		}
	}
	tb.Logf("%s=%d", variable, seed)
	return seed
}

// Retried reports that a test repeated a step after a failure. The summary of `make test` lists each retry. what is one line.
func Retried(tb testing.TB, what string) {
	tb.Helper()
	tb.Attr("retry", what)
}
