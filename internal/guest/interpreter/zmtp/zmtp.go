// Package zmtp is the client side of ZeroMQ's wire protocol, ZMTP 3.0 with the NULL mechanism, for DEALER and SUB sockets.
//
// It replaces a ZeroMQ library, whose package initializers would run at every start of the guest agent. One goroutine may send on a Conn
// while another receives.
package zmtp

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
)

// The socket types.
const (
	Dealer = "DEALER"
	// Sub subscribes to all topics.
	Sub = "SUB"
)

const (
	flagMore = 1 << iota
	flagLong
	flagCommand
)

const (
	greetingBytes = 64
	maxFrames     = 1024
)

// ErrTooLarge means that frames of a message were discarded. The connection remains usable.
var ErrTooLarge = errors.New("the message is too large")

// Conn is a connection to one peer.
type Conn struct {
	r *bufio.Reader
	w io.Writer
}

// Open performs the handshake.
func Open(peer io.ReadWriter, socketType string) (*Conn, error) {
	c := &Conn{r: bufio.NewReaderSize(peer, 16<<10), w: peer}
	greeting := make([]byte, greetingBytes)
	greeting[0] = 0xff
	copy(greeting[9:], "\x7f\x03\x00NULL")
	if _, err := peer.Write(greeting); err != nil {
		return nil, err
	}
	if _, err := io.ReadFull(c.r, greeting); err != nil {
		return nil, err
	}
	if greeting[0] != 0xff || greeting[10] < 3 || !bytes.HasPrefix(greeting[12:], []byte("NULL\x00")) {
		return nil, errors.New("the peer does not speak ZMTP 3 with the NULL mechanism")
	}
	const ready = "\x05READY"
	if _, err := peer.Write(appendFrame(nil, flagCommand, fmt.Appendf(nil, "%s\x0bSocket-Type\x00\x00\x00%c%s", ready, len(socketType), socketType))); err != nil {
		return nil, err
	}
	_, reply, err := c.frame(1 << 10)
	switch {
	case err != nil:
		return nil, err
	case !bytes.HasPrefix(reply, []byte(ready)):
		return nil, fmt.Errorf("the peer rejected the handshake: %q", reply)
	case socketType == Sub:
		return c, c.Send([]byte{1})
	}
	return c, nil
}

func appendFrame(to []byte, flags byte, body []byte) []byte {
	if n := len(body); n <= math.MaxUint8 {
		return append(append(to, flags, byte(n)), body...)
	}
	return append(binary.BigEndian.AppendUint64(append(to, flags|flagLong), uint64(len(body))), body...)
}

// Send sends one message.
func (c *Conn) Send(frames ...[]byte) error {
	var message []byte
	for i, f := range frames {
		var flags byte
		if i < len(frames)-1 {
			flags = flagMore
		}
		message = appendFrame(message, flags, f)
	}
	_, err := c.w.Write(message)
	return err
}

// Receive returns the next message. Frames that do not fit into limit bytes are empty, and the error is then ErrTooLarge.
func (c *Conn) Receive(limit int) (frames [][]byte, tooLarge error) {
	for len(frames) < maxFrames {
		flags, body, err := c.frame(limit)
		if errors.Is(err, ErrTooLarge) {
			tooLarge = err
		} else if err != nil {
			return nil, err
		}
		if flags&flagCommand != 0 {
			continue
		}
		frames, limit = append(frames, body), limit-len(body)
		if flags&flagMore == 0 {
			return frames, tooLarge
		}
	}
	return nil, fmt.Errorf("a message has more than %d frames", maxFrames)
}

func (c *Conn) frame(limit int) (flags byte, body []byte, err error) {
	if flags, err = c.r.ReadByte(); err != nil {
		return 0, nil, err
	}
	var length [8]byte
	field := length[7:]
	if flags&flagLong != 0 {
		field = length[:]
	}
	if _, err := io.ReadFull(c.r, field); err != nil {
		return 0, nil, err
	}
	size := int64(binary.BigEndian.Uint64(length[:]) & math.MaxInt64)
	if size > int64(limit) {
		if _, err := io.CopyN(io.Discard, c.r, size); err != nil {
			return 0, nil, err
		}
		return flags, nil, ErrTooLarge
	}
	body = make([]byte, size)
	_, err = io.ReadFull(c.r, body)
	return flags, body, err
}
