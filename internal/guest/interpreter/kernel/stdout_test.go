package kernel

import (
	"os/exec"
	"strings"
	"testing"
)

// TestPythonBatchesLines runs code after a burst of lines. The clock is stopped, and a batch lasts until the code sets the event.
func TestPythonBatchesLines(t *testing.T) {
	const burst = `
import os, pickle, subprocess, sys, threading, time, types, cloister_stdout
elapsed = threading.Event()
cloister_stdout.time = types.SimpleNamespace(monotonic=lambda: 1, sleep=lambda _: elapsed.wait())
cloister_stdout.install()
for _ in range(5000): print("line")
assert not sys.stdout.line_buffering, "each line is a system call"
`
	for name, code := range map[string]string{
		"timer":      "elapsed.set()\nwhile sys.stdout.buffer.batching: time.sleep(0.01)\nos.write(1, b'last\\n')",
		"flush":      `sys.stdout.flush(); os.write(1, b"last\n")`,
		"system":     `pickle.loads(pickle.dumps(os.system))("echo last")`,
		"subprocess": `subprocess.run(["echo", "last"])`,
		"fork":       `os.wait() if os.fork() else print("last")`,
		"exit":       `print("last"); os._exit(0)`,
	} {
		cmd := exec.CommandContext(t.Context(), "python3", "-B", "-Wignore", "-c", burst+code)
		cmd.Dir = "drivers"
		out, err := cmd.CombinedOutput()
		if want := strings.Repeat("line\n", 5000) + "last\n"; err != nil || string(out) != want {
			t.Errorf("%s: %d bytes that end with %q, %v; want %d that end with last", name, len(out), out[max(0, len(out)-200):], err, len(want))
		}
	}
}
