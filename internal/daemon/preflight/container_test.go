package preflight

import (
	"context"
	"errors"
	"testing"
)

func TestContainers(t *testing.T) {
	if got := checkContainers(t.Context(), Settings{}); len(got) > 0 {
		t.Errorf("without container-projects: got %v", got)
	}
	got := checkContainers(t.Context(), Settings{Containers: func(context.Context) (string, error) {
		return "", errors.New("containers need runc: install the runc package")
	}})
	if len(got) != 1 || got[0] != fail("container engine", "containers need runc", "install the runc package") {
		t.Errorf("without runc: got %v", got)
	}
}
