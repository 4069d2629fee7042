package gvisor

import (
	"testing"
)

func TestDataLimit(t *testing.T) {
	newPageLab(t, newTestEnv(t)).boot(128).want("exceed data", "<nil>")
}
