package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/coder/websocket"
)

const (
	terminalReconnectTimeout = 2 * time.Minute
	terminalReconnectDelay   = 250 * time.Millisecond
)

// TerminalGapError reports output that the sandbox dropped while a [Terminal] was disconnected. The next Read continues after it.
type TerminalGapError struct{ Bytes int64 }

func (e *TerminalGapError) Error() string {
	return fmt.Sprintf("%d bytes of output were dropped while the terminal was disconnected", e.Bytes)
}

func terminalPath(id string, process uint32, size TerminalSize, offset string) string {
	return withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/terminal", url.Values{
		"columns": {formatInt(int64(size.Columns))}, "rows": {formatInt(int64(size.Rows))}, "process": {formatInt(int64(process))}, "offset": {offset},
	})
}

// current returns the connection. It waits during a reconnect.
func (t *Terminal) current() *websocket.Conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.conn
}

// received counts output, or returns nil if a newer connection delivers it again.
func (t *Terminal) received(from *websocket.Conn, data []byte) []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	if from != t.conn {
		return nil
	}
	t.offset += int64(len(data))
	return data
}

// send sends a message, on a new connection if necessary.
func (t *Terminal) send(kind websocket.MessageType, data []byte) error {
	conn := t.current()
	err := conn.Write(t.ctx, kind, data)
	if err != nil && t.reconnect(conn, err) {
		return t.current().Write(t.ctx, kind, data)
	}
	return err
}

// reconnect replaces a connection that has failed with err, unless one of the sides has closed it on purpose.
func (t *Terminal) reconnect(broken *websocket.Conn, err error) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn != broken {
		return true
	}
	ctx, cancel := context.WithTimeout(t.open, terminalReconnectTimeout)
	defer cancel()
	for again := t.sandbox != "" && websocket.CloseStatus(err) < 0; again && ctx.Err() == nil; {
		conn, first, err := t.client.dialTerminal(ctx, terminalPath(t.sandbox, t.Process, t.size, strconv.FormatInt(t.offset, 10)))
		if err == nil && first.Offset != nil && *first.Offset >= t.offset {
			_ = broken.CloseNow()
			t.dropped.Add(*first.Offset - t.offset)
			t.conn, t.offset = conn, *first.Offset
			return true
		}
		if err == nil { // the process is gone, or the sandbox was rolled back
			_ = conn.CloseNow()
			break
		}
		rejected, ok := errors.AsType[*APIError](err)
		again = !ok || rejected.StatusCode >= http.StatusTooManyRequests
		select {
		case <-ctx.Done():
		case <-time.After(terminalReconnectDelay):
		}
	}
	t.giveUp()
	return false
}
