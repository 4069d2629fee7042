package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

// Directory is the response of GET /v1/sandboxes/{id}/entries.
type Directory struct {
	// Path is absolute.
	Path string `json:"path"`
	// Entries are sorted by name.
	Entries []DirEntry `json:"entries"`
}

// DirEntry is a directory entry.
type DirEntry struct {
	Name string `json:"name"`
	// Kind is "file", "directory" or "link".
	Kind       string    `json:"kind"`
	Size       int64     `json:"size"`
	ModifiedAt time.Time `json:"modified_at"`
	// Target is the target of a symbolic link.
	Target string `json:"target,omitempty"`
}

// TerminalSize is a terminal's size. A client sends it as a WebSocket text message after each resize.
type TerminalSize struct {
	Columns uint16 `json:"columns"`
	Rows    uint16 `json:"rows"`
}

// TerminalEvent is a WebSocket text message from the server. The first has the process ID, and the last the exit code.
type TerminalEvent struct {
	Process uint32 `json:"process,omitempty"`
	// Offset is the number of bytes that the process has written before the following output. Sandboxes from before 0.5 omit it.
	Offset *int64 `json:"offset,omitempty"`
	// Replay marks the next message as earlier output. The client must not respond to terminal queries in it.
	Replay bool `json:"replay,omitempty"`
	// Columns and Rows are the size that the terminal's owner has set, for a client that watches.
	Columns uint32 `json:"columns,omitempty"`
	Rows    uint32 `json:"rows,omitempty"`
	// Exit is the exit code, or -1 if it is unknown.
	Exit *int `json:"exit,omitempty"`
}

func filePath(id, what, path string) string {
	return withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/"+what, url.Values{"path": {path}})
}

// ReadDir lists a directory in a sandbox. An empty path selects the default user's home.
func (c *Client) ReadDir(ctx context.Context, id, path string) (Directory, error) {
	return get[Directory](ctx, c, filePath(id, "entries", path))
}

// ListSandboxPorts returns the listening TCP ports of a sandbox.
func (c *Client) ListSandboxPorts(ctx context.Context, id string) ([]uint16, error) {
	return get[[]uint16](ctx, c, "/v1/sandboxes/"+url.PathEscape(id)+"/ports")
}

// ReadFile opens a file in a sandbox. The caller must close it.
func (c *Client) ReadFile(ctx context.Context, id, path string) (io.ReadCloser, error) {
	return c.exchangeFile(ctx, http.MethodGet, filePath(id, "files", path), nil)
}

// WriteFile writes a file in a sandbox and creates missing parent directories. A path with a trailing slash creates a directory.
func (c *Client) WriteFile(ctx context.Context, id, path string, content io.Reader) error {
	answer, err := c.exchangeFile(ctx, http.MethodPut, filePath(id, "files", path), content)
	if err != nil {
		return err
	}
	return answer.Close()
}

// MoveFile renames a file or directory in a sandbox. The destination must not exist.
func (c *Client) MoveFile(ctx context.Context, id, from, to string) error {
	_, err := c.call(ctx, http.MethodPut, withQuery("/v1/sandboxes/"+url.PathEscape(id)+"/files", url.Values{"path": {to}, "from": {from}}), nil, nil)
	return err
}

// DeleteFile deletes a file in a sandbox, or a directory with its contents.
func (c *Client) DeleteFile(ctx context.Context, id, path string) error {
	_, err := c.call(ctx, http.MethodDelete, filePath(id, "files", path), nil, nil)
	return err
}

func (c *Client) exchangeFile(ctx context.Context, method, path string, content io.Reader) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, content)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	c.Authorize(req)
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, fmt.Errorf("%s %s: %w", method, path, err)
	}
	if resp.StatusCode/100 == 2 {
		return resp.Body, nil
	}
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	return nil, errors.Join(apiError(resp, text), err, resp.Body.Close())
}

// Terminal is an open terminal in a sandbox. One from [Client.OpenTerminal] reconnects for two minutes after it has lost the server, and
// continues its output. Input that was in transit can be lost.
type Terminal struct {
	// Process is the ID with which a client can reattach.
	Process uint32

	ctx     context.Context //nolint:containedctx // lives as long as the connection
	open    context.Context //nolint:containedctx // is canceled to stop reconnecting
	giveUp  context.CancelFunc
	client  *Client
	sandbox string // empty if it cannot reconnect
	rest    []byte
	dropped atomic.Int64

	mu     sync.Mutex // held during a reconnect
	conn   *websocket.Conn
	size   TerminalSize
	offset int64
}

// OpenTerminal opens a terminal in a sandbox. With a process other than 0, it reattaches to that terminal. Canceling ctx detaches, and the
// process continues to run.
func (c *Client) OpenTerminal(ctx context.Context, id string, process uint32, size TerminalSize) (*Terminal, error) {
	conn, first, err := c.dialTerminal(ctx, terminalPath(id, process, size, ""))
	if err != nil {
		return nil, fmt.Errorf("open a terminal in sandbox %s: %w", id, err)
	}
	if first.Exit != nil {
		_ = conn.CloseNow() // the server sends nothing more
		return nil, fmt.Errorf("process %d of sandbox %s has exited", process, id)
	}
	t := c.newTerminal(ctx, conn, first.Process)
	if first.Offset != nil {
		t.sandbox, t.size, t.offset = id, size, *first.Offset
	}
	return t, nil
}

// AttachParticipantTerminal attaches to the terminal that a workshop participant used last. Both sides see the same output, and both can type.
func (c *Client) AttachParticipantTerminal(ctx context.Context, ref, participant string) (*Terminal, error) {
	conn, first, err := c.dialTerminal(ctx, workshopPath(ref)+"/participants/"+url.PathEscape(participant)+"/terminal")
	if err != nil {
		return nil, fmt.Errorf("attach to the terminal of participant %s: %w", participant, err)
	}
	return c.newTerminal(ctx, conn, first.Process), nil
}

func (c *Client) newTerminal(ctx context.Context, conn *websocket.Conn, process uint32) *Terminal {
	t := &Terminal{Process: process, ctx: ctx, client: c, conn: conn}
	t.open, t.giveUp = context.WithCancel(ctx)
	return t
}

// dialTerminal connects to a terminal and reads the first message.
func (c *Client) dialTerminal(ctx context.Context, path string) (conn *websocket.Conn, first TerminalEvent, err error) {
	conn, err = c.socket(ctx, path)
	if err != nil {
		return nil, first, err
	}
	conn.SetReadLimit(maxResponse)
	kind, text, err := conn.Read(ctx)
	if err == nil && kind == websocket.MessageText {
		err = json.Unmarshal(text, &first)
	}
	if err != nil {
		return nil, first, errors.Join(err, conn.CloseNow())
	}
	return conn, first, nil
}

// TerminalExitError reports that a terminal's process has exited.
type TerminalExitError struct{ Code int }

func (e *TerminalExitError) Error() string { return fmt.Sprintf("exit code %d", e.Code) }

// Read reads the terminal's output. It returns a [*TerminalExitError] after the process exits.
func (t *Terminal) Read(p []byte) (int, error) {
	for len(t.rest) == 0 {
		conn := t.current()
		if n := t.dropped.Swap(0); n > 0 {
			return 0, &TerminalGapError{Bytes: n}
		}
		kind, data, err := conn.Read(t.ctx)
		if err != nil && t.reconnect(conn, err) {
			continue
		}
		if err != nil {
			return 0, err
		}
		var news TerminalEvent
		switch {
		case kind == websocket.MessageBinary:
			t.rest = t.received(conn, data)
		case json.Unmarshal(data, &news) == nil && news.Exit != nil:
			_ = t.Detach() // the server waits for the close
			return 0, &TerminalExitError{Code: *news.Exit}
		}
	}
	n := copy(p, t.rest)
	t.rest = t.rest[n:]
	return n, nil
}

// Write sends input to the terminal.
func (t *Terminal) Write(p []byte) (int, error) {
	return len(p), t.send(websocket.MessageBinary, p)
}

// Resize changes the terminal's size.
func (t *Terminal) Resize(size TerminalSize) error {
	text, err := json.Marshal(size)
	if err != nil {
		return err
	}
	t.mu.Lock()
	t.size = size
	t.mu.Unlock()
	return t.send(websocket.MessageText, text)
}

// Detach closes the connection. The process continues to run.
func (t *Terminal) Detach() error {
	t.giveUp()
	return t.current().CloseNow()
}

// Close closes the terminal and kills its process.
func (t *Terminal) Close() error {
	t.giveUp()
	return t.current().Close(websocket.StatusNormalClosure, "")
}
