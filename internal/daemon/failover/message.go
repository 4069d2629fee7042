package failover

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

// A client waits for each message, so messages bypass net/http, which passes a request between several goroutines on each side.
// A message is its length in four bytes and its content. The receiver acknowledges it with one byte, or else closes the connection.
const (
	maxMessage = 1 << 20
	// maxIdle limits the idle connections to one server.
	maxIdle = 64
)

// messenger sends messages on pooled connections.
type messenger struct {
	dial func(ctx context.Context, address string) (net.Conn, error)

	mu   sync.Mutex
	idle map[string][]net.Conn
}

// Send returns once Config.Receive of the server at an address has accepted a message, or fails at the deadline.
func (e *Elector) Send(ctx context.Context, address string, message []byte, deadline time.Time) error {
	return e.messages.send(ctx, address, message, deadline)
}

func (m *messenger) send(ctx context.Context, address string, message []byte, deadline time.Time) (err error) {
	c := m.take(address)
	if c == nil {
		ctx, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		if c, err = m.dial(ctx, address); err != nil {
			return err
		}
	}
	frame := append(binary.BigEndian.AppendUint32(nil, uint32(len(message))), message...) //nolint:gosec // far below 4 GiB
	if err = c.SetDeadline(deadline); err == nil {
		_, err = c.Write(frame)
	}
	if err == nil {
		_, err = io.ReadFull(c, frame[:1])
	}
	if err != nil {
		m.closeIdle() // the server may have restarted
		return errors.Join(fmt.Errorf("send a message to %s: %w", address, err), c.Close())
	}
	if !m.put(address, c) {
		_ = c.Close() // the message is acknowledged
	}
	return nil
}

// take returns the most recently used idle connection, or nil.
func (m *messenger) take(address string) net.Conn {
	m.mu.Lock()
	defer m.mu.Unlock()
	all := m.idle[address]
	if len(all) == 0 {
		return nil
	}
	m.idle[address] = all[:len(all)-1]
	return all[len(all)-1]
}

// put reports whether the pool took the connection.
func (m *messenger) put(address string, c net.Conn) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.idle[address]) == maxIdle {
		return false
	}
	if m.idle == nil {
		m.idle = make(map[string][]net.Conn)
	}
	m.idle[address] = append(m.idle[address], c)
	return true
}

func (m *messenger) closeIdle() {
	m.mu.Lock()
	idle := m.idle
	m.idle = nil
	m.mu.Unlock()
	for _, all := range idle {
		for _, c := range all {
			_ = c.Close() // nothing is in flight
		}
	}
}

// receiveMessages passes the messages of a connection to receive, until either fails.
func receiveMessages(c io.ReadWriter, receive func([]byte) error) error {
	for head := make([]byte, 4); ; {
		if _, err := io.ReadFull(c, head); err != nil {
			return err
		}
		size := binary.BigEndian.Uint32(head)
		if size > maxMessage {
			return fmt.Errorf("message of %d bytes: the limit is %d", size, maxMessage)
		}
		message := make([]byte, size)
		if _, err := io.ReadFull(c, message); err != nil {
			return err
		}
		if err := receive(message); err != nil {
			return err
		}
		if _, err := c.Write(head[:1]); err != nil {
			return err
		}
	}
}
