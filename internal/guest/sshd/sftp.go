package sshd

import (
	"io"

	"github.com/pkg/sftp"
)

// maxSFTPRead is the largest read that OpenSSH's clients can request.
const maxSFTPRead = 255 << 10

// serveSFTP serves files until the client half-closes, and returns the exit code.
func (s *session) serveSFTP() int {
	server, err := sftp.NewServer(keepOpen{s.channel}, sftp.WithMaxTxPacket(maxSFTPRead))
	if err == nil {
		err = server.Serve()
	}
	if err != nil {
		s.report(err)
		return 1
	}
	return 0
}

// keepOpen leaves the channel open for the exit code.
type keepOpen struct{ io.ReadWriter }

func (keepOpen) Close() error { return nil }
