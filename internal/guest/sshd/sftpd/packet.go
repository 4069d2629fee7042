package sftpd

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"strings"

	"golang.org/x/sys/unix"
)

// A packet has a length, and then a header of its type and the request's ID.
const (
	lengthSize = 4
	headerSize = 5
)

// Packet types, except those in server.operations.
const (
	typeInit          = 1
	typeVersion       = 2
	typeStatus        = 101
	typeHandle        = 102
	typeData          = 103
	typeName          = 104
	typeAttributes    = 105
	typeExtended      = 200
	typeExtendedReply = 201
)

// Status codes.
const (
	statusOK          = 0
	statusEOF         = 1
	statusNoSuchFile  = 2
	statusDenied      = 3
	statusFailure     = 4
	statusBadMessage  = 5
	statusUnsupported = 8
)

// readPacket reads a packet without its length into buffer.
func readPacket(r io.Reader, buffer []byte) ([]byte, error) {
	if _, err := io.ReadFull(r, buffer[:lengthSize]); err != nil {
		return nil, err
	}
	n := int(binary.BigEndian.Uint32(buffer))
	if n < headerSize || n > len(buffer) {
		return nil, fmt.Errorf("packet of %d bytes: expected %d to %d", n, headerSize, len(buffer))
	}
	_, err := io.ReadFull(r, buffer[:n])
	return buffer[:n], err
}

// decoder reads the fields of a request. Past the end it returns zeros, and sets truncated.
type decoder struct {
	rest      []byte
	truncated bool
}

func (d *decoder) take(n int) (field []byte) {
	if n > len(d.rest) {
		d.rest, d.truncated = nil, true
		return nil
	}
	field, d.rest = d.rest[:n], d.rest[n:]
	return field
}

// number reads an integer of 4 or 8 bytes. An offset of 2^63 or more becomes negative, which the kernel rejects.
func (d *decoder) number(size int) (n int64) {
	for _, b := range d.take(size) {
		n = n<<8 | int64(b)
	}
	return n
}

func (d *decoder) bytes() []byte { return d.take(int(d.number(4))) }

// arguments has the fields of a request by type, in their order.
type arguments struct {
	texts      []string
	numbers    []int64
	data       []byte
	attributes attributes
}

// parseArguments reads a field for each letter: s is a path or handle, 4 and 8 are integers of that size, d is data, and a is attributes.
func parseArguments(format string, d *decoder) *arguments {
	var a arguments
	for _, letter := range format {
		switch letter {
		case 's':
			a.texts = append(a.texts, string(d.bytes()))
		case '4', '8':
			a.numbers = append(a.numbers, d.number(int(letter-'0')))
		case 'd':
			a.data = d.bytes()
		case 'a':
			a.attributes = d.attributes()
		}
	}
	return &a
}

// packet is a response under construction.
type packet []byte

func (p *packet) add32(all ...uint32) {
	for _, n := range all {
		*p = binary.BigEndian.AppendUint32(*p, n)
	}
}

func (p *packet) add64(all ...uint64) {
	for _, n := range all {
		*p = binary.BigEndian.AppendUint64(*p, n)
	}
}

func (p *packet) addLength(n int) { p.add32(uint32(n)) } //nolint:gosec // responses are small

func (p *packet) addText(all ...string) {
	for _, text := range all {
		p.addLength(len(text))
		*p = append(*p, text...)
	}
}

// addStatus adds the code and the text that OpenSSH has for an error. Only a general failure also gets its cause.
func (p *packet) addStatus(err error) {
	code, text := uint32(statusOK), "Success"
	switch errno, _ := errors.AsType[unix.Errno](err); {
	case err == nil:
	case errors.Is(err, io.EOF):
		code, text = statusEOF, "End of file"
	case errno == unix.ENOENT, errno == unix.ENOTDIR, errno == unix.ELOOP, errno == unix.EBADF:
		code, text = statusNoSuchFile, "No such file"
	case errno == unix.EACCES, errno == unix.EPERM:
		code, text = statusDenied, "Permission denied"
	case errno == unix.EINVAL, errno == unix.ENAMETOOLONG:
		code, text = statusBadMessage, "Bad message"
	case errno == unix.ENOSYS:
		code, text = statusUnsupported, "Operation unsupported"
	default:
		code, text = statusFailure, "Failure: "+strings.ToValidUTF8(err.Error(), "?")
	}
	p.add32(code)
	p.addText(text, "") // no language
}
