package relay

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// Path is the URL path at which a node accepts relay streams.
	Path = "/tunnel"
	// protocol is the Upgrade token. fromHeader names the calling node, which is needed when a server calls for its own node.
	protocol   = "cloister-tunnel/1"
	fromHeader = "Cloister-Node"
)

// open opens a stream to a node. Errors: ErrUnavailable.
func (r *Relay) open(node types.NodeID) (*stream, error) {
	ctx, cancel := context.WithTimeout(r.ctx, dialTimeout)
	defer cancel()
	conn, err := r.cfg.Dial(ctx, node)
	if err != nil {
		return nil, fmt.Errorf("dial through the server: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	in := bufio.NewReaderSize(conn, 1<<16)
	err = r.upgrade(ctx, conn, in)
	if err == nil && !stop() {
		err = context.Cause(ctx)
	}
	if err != nil {
		_ = conn.Close() // not needed
		return nil, err
	}
	return newStream(conn, in, true), nil
}

// upgrade upgrades the connection to the relay protocol.
func (r *Relay) upgrade(ctx context.Context, to io.Writer, in *bufio.Reader) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://node"+Path, nil)
	if err != nil {
		return fmt.Errorf("build request %s: %w", Path, err)
	}
	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", protocol)
	req.Header.Set(fromHeader, string(r.cfg.Self))
	if err := req.Write(to); err != nil {
		return fmt.Errorf("send the relay request: %w", err)
	}
	resp, err := http.ReadResponse(in, req)
	if err != nil {
		return fmt.Errorf("the node does not respond through the server: %w", err)
	}
	defer func() { _ = resp.Body.Close() }() // a 101 response has no body
	if resp.StatusCode == http.StatusSwitchingProtocols {
		return nil
	}
	output, _ := io.ReadAll(io.LimitReader(resp.Body, 200)) // the status alone is enough
	return errdefs.Unavailablef("the other node rejected the relay request: %s: %s", resp.Status, strings.TrimSpace(string(output)))
}

// ServeHTTP accepts a stream from another node.
func (r *Relay) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	from, err := r.sender(req)
	if err != nil {
		http.Error(w, err.Error(), http.StatusForbidden)
		return
	}
	r.mu.Lock()
	way := r.routes[from]
	r.mu.Unlock()
	if way == nil {
		http.Error(w, "this node shares no network with the calling node", http.StatusServiceUnavailable)
		return
	}
	conn, in, err := http.NewResponseController(w).Hijack()
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	_ = conn.SetDeadline(time.Time{}) // on failure the stream times out and is reopened
	s := newStream(conn, in.Reader, false)
	defer s.close()
	if _, err := io.WriteString(conn, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: "+protocol+"\r\n\r\n"); err != nil {
		return
	}
	if r.setStream(way, s) == nil {
		r.forward(way, s)
	}
}

var errNotNode = errors.New("only nodes may use the relay")

// sender returns the node that a request is from. A server calls on behalf of its own node.
func (r *Relay) sender(req *http.Request) (types.NodeID, error) {
	id := types.NodeID(req.Header.Get(fromHeader))
	m, known := r.cfg.MemberOf(req.Context())
	switch {
	case !known || !strings.EqualFold(req.Header.Get("Upgrade"), protocol):
		return "", errNotNode
	case m.Role == types.RoleServer, m.Role == types.RoleNode && m.ID == string(id):
		return id, nil
	}
	return "", errNotNode
}
