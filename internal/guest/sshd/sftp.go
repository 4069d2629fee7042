package sshd

import (
	"bufio"
	"encoding/binary"
	"io"
	"slices"

	"github.com/pkg/sftp"
	"golang.org/x/crypto/ssh"
)

const (
	// limitsExtension tells a client the following limits. Without it, OpenSSH transfers 32 KiB per request, at half the speed.
	limitsExtension = "limits@openssh.com"
	maxSFTPPacket   = 256 << 10
	maxSFTPData     = 255 << 10

	// lengthSize is the size of the length that precedes each packet.
	lengthSize = 4
)

// serveSFTP serves files until the client half-closes, and returns the exit code.
func (s *session) serveSFTP() int {
	server, err := sftp.NewServer(newSFTPStream(s.channel, s.channel), sftp.WithMaxTxPacket(maxSFTPData))
	if err == nil {
		err = server.Serve()
	}
	if err != nil {
		s.report(err)
		return 1
	}
	return 0
}

// sftpStream adds limitsExtension to the SFTP library, which has no hook for extensions. Clients request the limits directly after the
// exchange of versions, so it looks only at the first two packets.
type sftpStream struct {
	r *bufio.Reader
	w io.Writer
	// first is the rest of the client's first packet, once its length is known.
	first                 *io.LimitedReader
	negotiated, announced bool
}

func newSFTPStream(r io.Reader, w io.Writer) *sftpStream {
	return &sftpStream{r: bufio.NewReader(r), w: w}
}

func (s *sftpStream) Read(p []byte) (int, error) {
	if s.first == nil {
		s.first = &io.LimitedReader{R: s.r, N: int64(len(s.peekPacket()))}
	}
	if s.first.N > 0 {
		return s.first.Read(p)
	}
	if !s.negotiated {
		s.negotiated = true
		if err := s.sendLimitsIfRequested(); err != nil {
			return 0, err
		}
	}
	return s.r.Read(p)
}

// peekPacket returns the next packet with its length, or nil if it is large or truncated.
func (s *sftpStream) peekPacket() []byte {
	length, err := s.r.Peek(lengthSize)
	if err != nil {
		return nil
	}
	packet, err := s.r.Peek(lengthSize + int(binary.BigEndian.Uint32(length)))
	if err != nil {
		return nil
	}
	return packet
}

func (s *sftpStream) sendLimitsIfRequested() error {
	var request struct {
		ID   uint32 `sshtype:"200"`
		Name string
	}
	packet := s.peekPacket()
	if requested := packet != nil && ssh.Unmarshal(packet[lengthSize:], &request) == nil && request.Name == limitsExtension; !requested {
		return nil
	}
	_, _ = s.r.Discard(len(packet)) // it is buffered
	return s.writePacket(ssh.Marshal(struct {
		ID                           uint32 `sshtype:"201"`
		Packet, Read, Write, Handles uint64
	}{ID: request.ID, Packet: maxSFTPPacket, Read: maxSFTPData, Write: maxSFTPData}))
}

// Write appends the extension to the library's first packet, which lists the others.
func (s *sftpStream) Write(p []byte) (int, error) {
	if s.announced {
		return s.w.Write(p)
	}
	s.announced = true
	return len(p), s.writePacket(slices.Concat(p[lengthSize:], ssh.Marshal(struct{ Name, Version string }{limitsExtension, "1"})))
}

func (s *sftpStream) writePacket(body []byte) error {
	_, err := s.w.Write(ssh.Marshal(struct{ Body []byte }{body}))
	return err
}

// Close leaves the channel open for the exit code.
func (*sftpStream) Close() error { return nil }
