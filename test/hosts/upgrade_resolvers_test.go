package hosts_test

import (
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

func TestReleasedSandboxesFollowNameServers(t *testing.T) {
	harness.NeedRoot(t)
	changeNameServers(t, harness.Release(t, harness.Release03))
}
