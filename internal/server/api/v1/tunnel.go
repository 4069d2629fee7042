package v1

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/cloister-dev/cloister/internal/server/guestio"
)

const (
	// tunnelBuffer is the buffer size per direction.
	tunnelBuffer = 64 << 10
	// tunnelHeartbeat is how often a tunnel sends an empty message, which detects a lost client and keeps load balancers from closing an
	// idle connection. A ping would fail for a client that is merely not reading.
	tunnelHeartbeat = 20 * time.Second
)

// tunnel joins a WebSocket to a connection into a sandbox. WebSocket has no half-close, so a text message stands for it.
type tunnel struct {
	client *websocket.Conn
	guest  *guestio.Conn
}

// run copies data until the client closes, the sandbox's side fails, or ctx is canceled. It closes both connections.
func (t tunnel) run(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	t.client.SetReadLimit(-1) // messages are streamed
	var copying sync.WaitGroup
	sent := make(chan struct{})
	copying.Go(func() {
		defer close(sent)
		if t.send(ctx) != nil {
			cancel()
		}
	})
	copying.Go(func() {
		defer cancel()
		t.receive(ctx, sent)
	})
	t.beat(ctx, sent)
	<-ctx.Done()
	_ = t.guest.Close()
	_ = t.client.CloseNow()
	copying.Wait()
}

// send copies the sandbox's data to the client.
func (t tunnel) send(ctx context.Context) error {
	for buf := make([]byte, tunnelBuffer); ; {
		n, err := t.guest.Read(buf)
		if n > 0 {
			if err := t.client.Write(ctx, websocket.MessageBinary, buf[:n]); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return t.client.Write(ctx, websocket.MessageText, []byte("EOF"))
		}
		if err != nil {
			return err
		}
	}
}

// receive copies the client's data to the sandbox. If the sandbox accepts no more, it discards the data until the response is sent.
func (t tunnel) receive(ctx context.Context, sent <-chan struct{}) {
	for buf := make([]byte, tunnelBuffer); ; {
		kind, message, err := t.client.Reader(ctx)
		if err != nil {
			return
		}
		if kind == websocket.MessageText {
			_ = t.guest.CloseWrite() // send notices a broken connection
		} else if _, err = io.CopyBuffer(t.guest, message, buf); err == nil {
			continue
		}
		if _, lost := io.Copy(io.Discard, message); lost != nil {
			return
		}
		select {
		case <-sent:
			if err != nil {
				return
			}
		default:
		}
	}
}

// beat sends heartbeats until the sandbox's data has ended, after which the client may no longer read.
func (t tunnel) beat(ctx context.Context, sent <-chan struct{}) {
	tick := time.NewTicker(tunnelHeartbeat)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-sent:
			return
		case <-tick.C:
			if t.client.Write(ctx, websocket.MessageBinary, nil) != nil {
				_ = t.guest.Close() // fails both directions
			}
		}
	}
}
