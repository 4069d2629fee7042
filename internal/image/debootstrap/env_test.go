package debootstrap

import (
	"slices"
	"testing"
)

func TestProxyVariablesInLowerCase(t *testing.T) {
	got := childEnv([]string{"HTTP_PROXY=A", "NO_PROXY=B", "no_proxy=C", "HOME=D", "KEY=E"})
	if want := []string{"HTTP_PROXY=A", "NO_PROXY=B", "no_proxy=C", "HOME=D", "http_proxy=A"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
