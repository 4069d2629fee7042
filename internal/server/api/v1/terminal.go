package v1

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/coder/websocket"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/guestio"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// maxInput limits one input message, in bytes.
const maxInput = 1 << 20

// maxTerminalOffset is the largest integer that a browser can count to.
const maxTerminalOffset = 1<<53 - 1

// terminalHeartbeat is how often an open terminal pings the client and checks its permission.
const terminalHeartbeat = 5 * time.Second

// terminal connects a WebSocket to a terminal in a sandbox. Binary messages carry data, and text messages carry control information.
func (h *guestHandler) terminal(w http.ResponseWriter, r *http.Request) error {
	id, err := sandboxID(r)
	if err != nil {
		return err
	}
	q, err := httpio.Query(r)
	if err != nil {
		return err
	}
	if !strings.EqualFold(r.Header.Get("Upgrade"), "websocket") {
		return errdefs.Invalidf("a terminal requires a WebSocket: send the header Upgrade: websocket")
	}
	ctx, cancel := terminalContext(r.Context())
	defer cancel()
	guest, err := h.guests.Open(ctx, id, q.Get("user"))
	if err != nil {
		return err
	}
	defer guest.Close()
	t, err := openTerminal(ctx, guest, q)
	over := q.Get("process") != "" && errors.Is(err, errdefs.ErrNotFound)
	if err != nil && !over {
		return err
	}
	if t != nil {
		defer t.Close()
	}
	c, err := websocket.Accept(w, r, nil)
	if err != nil {
		if t != nil && q.Get("process") == "" {
			_ = t.Kill(ctx) // no client could reattach to it
		}
		return nil // Accept has responded
	}
	if over { // a browser cannot read an HTTP error here, and would reconnect forever
		endTerminal(ctx, c, -1)
		return nil
	}
	if sendControl(ctx, c, client.TerminalEvent{Process: t.Process, Offset: t.Offset}) != nil {
		return nil // the client has disconnected
	}
	seen := h.participantScreen(ctx, r, c, t)
	defer seen.Close()
	go func() {
		defer cancel()
		forwardInput(ctx, c, t, seen)
	}()
	go func() {
		defer cancel()
		keepAlive(ctx, c, r, strings.TrimSuffix(r.URL.Path, "/terminal")+"/entries")
	}()
	forwardOutput(ctx, c, t, seen)
	return nil
}

// terminalContext is like context.WithCancel. If the server ends the request, the guest agent holds the output until the client is back.
func terminalContext(request context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(request))
	context.AfterFunc(request, func() { cancel(resume.ErrHandOver) })
	return ctx, func() { cancel(nil) }
}

// participantScreen returns the screen that mirrors a participant's terminal to the workshop's organizer, or nil if the caller is not a
// participant. It first replays earlier output if the query asks for that.
func (h *guestHandler) participantScreen(ctx context.Context, r *http.Request, c *websocket.Conn, t *guestio.Terminal) *workshop.Screen {
	if httpio.CallerOf(r).Participant == "" {
		return nil
	}
	screens, machine := &h.workshops.Screens, r.PathValue("id")
	if r.URL.Query().Get("replay") != "" {
		replay(ctx, c, screens.Before(machine, t.Process))
	}
	return screens.Open(machine, t.Process, t.Size.Columns, t.Size.Rows)
}

// replay sends earlier output to the client.
func replay(ctx context.Context, c *websocket.Conn, shown []byte) {
	if len(shown) > 0 && sendControl(ctx, c, client.TerminalEvent{Replay: true}) == nil {
		_ = c.Write(ctx, websocket.MessageBinary, shown) // the client may have disconnected
	}
}

func openTerminal(ctx context.Context, guest *guestio.Guest, q url.Values) (*guestio.Terminal, error) {
	columns, err := httpio.Int(q, "columns", 1, math.MaxUint16, 80)
	if err != nil {
		return nil, err
	}
	rows, err := httpio.Int(q, "rows", 1, math.MaxUint16-1, 24)
	if err != nil {
		return nil, err
	}
	pid, err := httpio.Int(q, "process", 1, math.MaxInt32, 0)
	if err != nil {
		return nil, err
	}
	offset, err := httpio.Int(q, "offset", 0, maxTerminalOffset, -1)
	if err != nil {
		return nil, err
	}
	size := guestio.Size{Columns: uint32(columns), Rows: uint32(rows)} //nolint:gosec // bounded above
	if pid == 0 {
		return guest.Shell(ctx, size)
	}
	return guest.Attach(ctx, uint32(pid), size, offset) //nolint:gosec // bounded above
}

// forwardOutput forwards the terminal's output until the process exits or a connection fails.
func forwardOutput(ctx context.Context, c *websocket.Conn, t *guestio.Terminal, seen *workshop.Screen) {
	for {
		data, err := t.Next()
		if end, ok := errors.AsType[*guestio.ExitError](err); ok {
			endTerminal(ctx, c, int(end.Code))
			return
		}
		if ctx.Err() != nil {
			_ = c.CloseNow() // without a close code, so that the client tries again
			return
		}
		if err != nil {
			_ = c.Close(websocket.StatusGoingAway, "the sandbox is no longer reachable") // the client may have disconnected
			return
		}
		seen.Print(data)
		if c.Write(ctx, websocket.MessageBinary, data) != nil {
			return // the client has disconnected; the process keeps running
		}
	}
}

// endTerminal sends the exit code and closes the WebSocket.
func endTerminal(ctx context.Context, c *websocket.Conn, code int) {
	if sendControl(ctx, c, client.TerminalEvent{Exit: &code}) == nil {
		_ = c.Close(websocket.StatusNormalClosure, "") // the client may have disconnected
	}
}

func sendControl(ctx context.Context, c *websocket.Conn, news client.TerminalEvent) error {
	text, err := json.Marshal(news)
	if err != nil {
		return err
	}
	return c.Write(ctx, websocket.MessageText, text)
}

// forwardInput forwards input and resizes until the client disconnects. A normal close kills the process. After any other disconnect the client
// can reattach.
func forwardInput(ctx context.Context, c *websocket.Conn, t *guestio.Terminal, seen *workshop.Screen) {
	c.SetReadLimit(maxInput)
	for {
		kind, data, err := c.Read(ctx)
		if websocket.CloseStatus(err) == websocket.StatusNormalClosure { // browsers only send this code on request
			_ = t.Kill(ctx) // it may have exited already
		}
		if err != nil {
			return
		}
		var size client.TerminalSize
		switch {
		case kind == websocket.MessageBinary:
			seen.Typed()
			err = t.Type(ctx, data)
		case json.Unmarshal(data, &size) == nil && size.Columns > 0 && size.Rows > 0:
			seen.Resize(uint32(size.Columns), uint32(size.Rows))
			err = t.Resize(ctx, guestio.Size{Columns: uint32(size.Columns), Rows: uint32(size.Rows)})
		}
		if err != nil && ctx.Err() != nil {
			return
		}
	}
}

// keepAlive returns when the client stops responding to pings or loses the permission to read path.
func keepAlive(ctx context.Context, c *websocket.Conn, r *http.Request, path string) {
	scope, beat := types.ScopeOf(r.Context()), time.NewTicker(terminalHeartbeat)
	defer beat.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-beat.C:
		}
		if !httpio.CallerOf(r).Rights.May(path, scope.Project().String()) {
			return
		}
		answer, cancel := context.WithTimeout(ctx, 4*terminalHeartbeat)
		err := c.Ping(answer)
		cancel()
		if err != nil {
			return
		}
	}
}
