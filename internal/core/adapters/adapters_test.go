package adapters_test

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/adapters"
)

func TestTemplateOf(t *testing.T) {
	hex := func(digits int) string { return strings.Repeat("0f", digits/2) }
	for want, names := range map[adapters.Template][]string{
		adapters.Task:       {"harbor-" + hex(32), "inspect-" + hex(12), "vf-" + hex(24)},
		adapters.DockerHost: {"harbor-dind-" + hex(32), "inspect-dind-2cpu-4096mb"},
		adapters.Other: {
			"", "harbor", "harbor-" + hex(12), "inspect-" + hex(32), "inspect-dependencies", "vf-" + hex(26), "my-vf-" + hex(24), "team/vf-" + hex(24),
			"harbor-dind-test", adapters.DockerHostBase,
		},
	} {
		for _, name := range names {
			if got := adapters.TemplateOf(name); got != want {
				t.Errorf("%q is of kind %d, want %d", name, got, want)
			}
		}
	}
	if got := adapters.TemplateOf(); got != adapters.Other {
		t.Errorf("a snapshot without names is of kind %d", got)
	}
}
