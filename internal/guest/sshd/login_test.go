package sshd

import (
	"bufio"
	"testing"

	"golang.org/x/crypto/ssh"
)

// Both clients prefer CTR, but OpenSSH also has the faster GCM.
func TestCipherSuitsTheClient(t *testing.T) {
	for client, want := range map[string]string{"OpenSSH_9.2p1": ssh.CipherAES128GCM, "paramiko_2.12.0": ssh.CipherAES128CTR} {
		c, _, _, err := ssh.NewClientConn(startServer(t)("right"), "", &ssh.ClientConfig{
			Config: ssh.Config{Ciphers: []string{ssh.CipherAES128CTR, want}}, ClientVersion: "SSH-2.0-" + client, HostKeyCallback: ssh.InsecureIgnoreHostKey(),
		})
		must(t, err)
		if negotiated, ok := c.(ssh.AlgorithmsConnMetadata); !ok || negotiated.Algorithms().Read.Cipher != want {
			t.Errorf("%s did not get %s", client, want)
		}
	}
}

func TestSignalReachesTheShellsChildren(t *testing.T) {
	s, err := logIn(t, startServer(t)("right")).NewSession()
	must(t, err)
	out, err := s.StdoutPipe()
	must(t, err)
	must(t, s.Start(`sh -c 'echo ready; sleep 20; echo survived'; true`))
	lines := bufio.NewScanner(out)
	lines.Scan()
	must(t, s.Signal(ssh.SIGKILL))
	if lines.Scan() {
		t.Errorf("the child printed %q", lines.Text())
	}
}
