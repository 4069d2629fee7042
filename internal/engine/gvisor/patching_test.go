package gvisor

import (
	"fmt"
	"runtime"
	"testing"

	"gvisor.dev/gvisor/pkg/sentry/platform"
	"gvisor.dev/gvisor/pkg/sentry/platform/systrap"
)

func TestOnlyLongProcessesArePatched(t *testing.T) {
	if _, ok := any(&systrap.Systrap{}).(platform.TSCAdjustablePlatform); ok {
		t.Error("systrap has optional methods, which tuning.PatchLate hides")
	}
	booted := newPageLab(t, newTestEnv(t)).boot(128)
	for _, g := range []*pageGuest{booted, booted.clone(booted.snapshot())} {
		g.want("patched 0", "false <nil>")
		g.want("patched 5000", fmt.Sprint(runtime.GOARCH == "amd64", " <nil>"))
	}
}
