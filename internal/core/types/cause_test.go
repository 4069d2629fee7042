package types

import "testing"

// The reasons are those that 0.4 writes.
func TestConvertLegacy(t *testing.T) {
	const files = "; only its files were saved, because the engine container cannot save memory"
	for _, c := range []struct {
		old         Sandbox
		cause       Cause
		interrupted bool
	}{
		{Sandbox{State: StateRunning}, "", false},
		{Sandbox{State: StateRunning, Reason: "timeout"}, "", false}, // left by a crash during a pause
		{Sandbox{State: StateRunning, Reason: "frozen: its node is low on disk space, and sandbox x"}, CauseLowDisk, false},
		{Sandbox{State: StateRunning, Reason: "frozen: its node is low on memory, and sandbox x"}, CauseLowMemory, false},
		{Sandbox{State: StatePaused}, CauseRequest, false},
		{Sandbox{State: StatePaused, Reason: "paused on request" + files}, CauseRequest, false},
		{Sandbox{State: StatePaused, Reason: "idle for 5m0s"}, CauseTimeout, false},
		{Sandbox{State: StatePaused, Reason: "its node is low on memory, and sandbox x was its largest"}, CauseLowMemory, true},
		{Sandbox{State: StateMigrating, Checkpoint: "c", Reason: "its node is low on memory, and sandbox x"}, CauseLowMemory, true},
		{Sandbox{State: StatePaused, Reason: "its host was shut down" + files, Interrupted: true}, CauseShutdown, true},
		{Sandbox{State: StatePaused, Reason: "its host was shut down"}, CauseShutdown, false}, // its user has paused it since
		{Sandbox{State: StatePaused, Interrupted: true}, CauseEvacuation, true},
		{Sandbox{State: StateFailed, Reason: "out of memory: the limit is 512 MiB"}, CauseOutOfMemory, false},
		{Sandbox{State: StateLost, Reason: "its node a has not responded since 2026-12-31 10:00:00 UTC"}, CauseNodeDown, false},
		{Sandbox{State: StateLost, Reason: "its host restarted without a clean shutdown"}, CauseHostFailure, false},
		{Sandbox{State: StatePaused, Cause: CauseRequest, Reason: ReasonLowMemory}, CauseRequest, false}, // not of 0.4
	} {
		got := c.old
		if got.ConvertLegacy(); got.Cause != c.cause || got.Interrupted != c.interrupted || got.Reason != c.old.Reason {
			t.Errorf("%s with %q: cause %q, interrupted %t; want %q, %t", c.old.State, c.old.Reason, got.Cause, got.Interrupted, c.cause, c.interrupted)
		}
	}
}

// The reasons are those that 0.5 writes.
func TestConvertLegacyVM(t *testing.T) {
	const frozen = "its node is low on disk space, and its disk was taking more; it resumes when the node has space"
	const interrupted = "its host is shutting down or being evacuated, so it was turned off"
	for _, c := range []struct {
		old         VMStatus
		cause       Cause
		interrupted bool
	}{
		{VMStatus{State: VMPaused, Reason: frozen}, CauseLowDisk, false},
		{VMStatus{State: VMPaused, Reason: "its disk cannot be written"}, "", false},
		{VMStatus{State: VMStopped, Reason: interrupted}, CauseShutdown, true},
		{VMStatus{State: VMStopped, Reason: "it was turned off"}, "", false},
		{VMStatus{State: VMStopped, Reason: interrupted, Cause: CauseShutdown}, CauseShutdown, false}, // not of 0.5
	} {
		got := c.old
		if got.ConvertLegacy(); got.Cause != c.cause || got.Interrupted != c.interrupted {
			t.Errorf("%s with %q: cause %q, interrupted %t; want %q, %t", c.old.State, c.old.Reason, got.Cause, got.Interrupted, c.cause, c.interrupted)
		}
	}
}

// The reasons are those that 0.5 writes.
func TestLegacyCordonOwner(t *testing.T) {
	for reason, want := range map[string]CordonOwner{"upgrade in progress": CordonUpgrade, "cordoned in Kubernetes": CordonKubernetes, "new disk": "", "": ""} {
		if got := CordonOwner("").OrLegacy(reason); got != want {
			t.Errorf("%q: owner %q, want %q", reason, got, want)
		}
	}
}
