// Package sftpd serves version 3 of SFTP (draft-ietf-secsh-filexfer-02) with the semantics and extensions of OpenSSH, on which clients
// rely. A test in package sshd compares the two.
//
// It has the permissions of its process. It serves one request at a time, in order, and has no locks.
package sftpd

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sys/unix"
)

const (
	protocolVersion = 3
	// maxPacket and maxData are in bytes. An OpenSSH client that does not learn them transfers 32 KiB per request, at half the speed.
	maxPacket = 256 << 10
	maxData   = 255 << 10
)

// server is the state of one session.
type server struct {
	handles    map[string]*handle
	lastHandle uint64
	accounts   accounts
	// out is the response to the current request. Its type is typeStatus until a handler calls respond.
	out packet
}

// operation is a type of request. If serve returns an error or does not respond, the client gets a status.
type operation struct {
	// format has a letter for each argument: see parseArguments.
	format string
	serve  func(*arguments) error
}

// operations returns the standard requests by packet type.
func (s *server) operations() map[byte]operation {
	return map[byte]operation{
		3: {"s4a", s.open}, 4: {"s", s.close}, 5: {"s84", s.onFile(s.read)}, 6: {"s8d", s.onFile(write)},
		7: {"s", s.stat(unix.Lstat)}, 8: {"s", s.onFile(s.fstat)}, 9: {"sa", setstat}, 10: {"sa", s.onFile(fsetstat)},
		11: {"s", s.opendir}, 12: {"s", s.readdir}, 13: {"s", remove}, 14: {"sa", mkdir}, 15: {"s", rmdir},
		16: {"s", s.realpath}, 17: {"s", s.stat(unix.Stat)}, 18: {"ss", rename}, 19: {"s", s.readlink}, 20: {"ss", symlink},
	}
}

// extension is a request from the file PROTOCOL of OpenSSH.
type extension struct {
	name, version string
	operation     operation
}

func (s *server) extensions() []extension {
	return []extension{
		{"posix-rename@openssh.com", "1", operation{"ss", posixRename}},
		{"statvfs@openssh.com", "2", operation{"s", s.statvfs}},
		{"fstatvfs@openssh.com", "2", operation{"s", s.onFile(s.fstatvfs)}},
		{"hardlink@openssh.com", "1", operation{"ss", hardlink}},
		{"fsync@openssh.com", "1", operation{"s", s.fsync}},
		{"lsetstat@openssh.com", "1", operation{"sa", lsetstat}},
		{"limits@openssh.com", "1", operation{"", s.limits}},
		{"expand-path@openssh.com", "1", operation{"s", s.expandPath}},
		{"copy-data", "1", operation{"s88s8", s.onFile(s.copyData)}},
		{"users-groups-by-id@openssh.com", "1", operation{"ss", s.namesByID}},
	}
}

// Serve responds to requests until the input ends, and then closes the files that are still open.
func Serve(conn io.ReadWriter) error {
	s := &server{handles: map[string]*handle{}}
	defer s.closeAll()
	return s.run(conn, s.operations(), s.extensions())
}

func (s *server) run(conn io.ReadWriter, operations map[byte]operation, extensions []extension) error {
	for in, buffer := bufio.NewReader(conn), make([]byte, maxPacket); ; {
		request, err := readPacket(in, buffer)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return fmt.Errorf("read an SFTP request: %w", err)
		}
		s.out = append(append(s.out[:0], 0, 0, 0, 0, typeStatus), request[1:headerSize]...)
		switch d := (&decoder{rest: request[headerSize:]}); request[0] {
		case typeInit:
			s.announce(extensions)
		case typeExtended:
			s.call(findExtension(extensions, string(d.bytes())), d)
		default:
			s.call(operations[request[0]], d)
		}
		binary.BigEndian.PutUint32(s.out, uint32(len(s.out)-lengthSize)) //nolint:gosec // responses are small
		if _, err := conn.Write(s.out); err != nil {
			return fmt.Errorf("send an SFTP response: %w", err)
		}
	}
}

func findExtension(all []extension, name string) operation {
	if i := slices.IndexFunc(all, func(e extension) bool { return e.name == name }); i >= 0 {
		return all[i].operation
	}
	return operation{}
}

func (s *server) announce(extensions []extension) {
	s.out = append(s.out[:lengthSize], typeVersion)
	s.out.add32(protocolVersion)
	for _, e := range extensions {
		s.out.addText(e.name, e.version)
	}
}

func (s *server) call(op operation, d *decoder) {
	var err error
	switch args := parseArguments(op.format, d); {
	case op.serve == nil:
		err = unix.ENOSYS
	case d.truncated:
		err = unix.EINVAL
	default:
		err = op.serve(args)
	}
	if err != nil || s.out[lengthSize] == typeStatus {
		s.respond(typeStatus).addStatus(err)
	}
}

// respond starts the response to the current request.
func (s *server) respond(packetType byte) *packet {
	s.out = s.out[:lengthSize+headerSize]
	s.out[lengthSize] = packetType
	return &s.out
}

func (s *server) limits(*arguments) error {
	const anyNumberOfHandles = 0
	s.respond(typeExtendedReply).add64(maxPacket, maxData, maxData, anyNumberOfHandles)
	return nil
}
