// Package seedtest makes random tests repeatable. The test runner sets TEST_SEED.
package seedtest

import (
	"cmp"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"

	"testing/cryptotest" // gci does not know that this package is standard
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

// IDs makes the IDs and secrets of this process follow TEST_SEED until the test ends. The test must not be parallel. A second call repeats
// the same IDs.
func IDs(t *testing.T) {
	t.Helper()
	cryptotest.SetGlobalRandom(t, Seed(t, "TEST_SEED"))
}
