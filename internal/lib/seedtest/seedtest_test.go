package seedtest

import (
	"crypto/rand"
	"testing"
)

func TestIDsFollowTheSeed(t *testing.T) {
	idWith := func(seed string) string {
		t.Setenv("TEST_SEED", seed)
		IDs(t)
		return rand.Text()
	}
	if first, same, other := idWith("5"), idWith("5"), idWith("6"); first != same || first == other {
		t.Errorf("the seeds 5, 5 and 6 gave %s, %s and %s", first, same, other)
	}
}
