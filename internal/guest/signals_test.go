package guest

import (
	"os"
	"os/exec"
	"testing"
)

// asSignalTarget makes the test binary discard signals and run a script.
const asSignalTarget = "guest-as-signal-target"

func runAsSignalTarget(script string) {
	discardFatalSignals()
	out, _ := exec.Command("sh", "-c", script).Output() // the output is the result
	_, _ = os.Stdout.Write(out)
}

// TestSignalsAreDiscarded omits SIGKILL and the stop signals, from which the kernel protects PID 1.
func TestSignalsAreDiscarded(t *testing.T) {
	const script = `for s in $(seq 8) $(seq 10 18) $(seq 23 64); do kill -$s $PPID; done; sh -c 'kill -34 $$'; echo $?`
	out, err := exec.CommandContext(t.Context(), "/proc/self/exe", asSignalTarget, script).Output()
	if err != nil || string(out) != "162\n" {
		t.Errorf("output %q, error %v; want the agent to survive, and signal 34 to kill a command", out, err)
	}
}
