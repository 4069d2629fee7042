package preflight

import (
	"errors"
	"os/exec"
	"testing"
)

func TestTunnelOfAnotherVersionIsOurs(t *testing.T) {
	for name, want := range map[string]bool{"cloister-tunnel": true, "sh": false} {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "echo; read -r line")
		cmd.Args[0] = name
		in, inErr := cmd.StdinPipe()
		out, outErr := cmd.StdoutPipe()
		if err := errors.Join(inErr, outErr, cmd.Start()); err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil || describeProcess(cmd.Process.Pid).ours != want {
			t.Errorf("%s: %v; want ours to be %v", name, err, want)
		}
		_ = errors.Join(in.Close(), cmd.Wait())
	}
}
