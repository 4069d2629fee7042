package preflight

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"testing"

	"github.com/prometheus/procfs"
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
		p, err := procfs.NewProc(cmd.Process.Pid)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := out.Read(make([]byte, 1)); err != nil || describeProcess(p).ours != want {
			t.Errorf("%s: %v; want ours to be %v", name, err, want)
		}
		_ = errors.Join(in.Close(), cmd.Wait())
	}
}

func TestFindHolderOfUDPPort(t *testing.T) {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	if h := findHolder("udp", c.LocalAddr().String()); h.pid != os.Getpid() {
		t.Errorf("holder of %s: %+v; want this process", c.LocalAddr(), h)
	}
}
