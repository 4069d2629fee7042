package join

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/link"
)

// Running is a member whose daemon is running.
type Running struct {
	DataDir, Version string
	Identity         *auth.Identity
	// Number is the launch ID, or 0 if the host was not launched.
	Number uint32
	// Members calls the server over the member's link. Connected reports whether the link is up.
	Members   clusterv1connect.MemberServiceClient
	Connected func() bool
	// LinkErr returns why the link is down. It may be nil.
	LinkErr func() error
}

// duplicate returns an error if the server rejects this host as a copy of a connected member.
func (m *Running) duplicate() error {
	if m.LinkErr == nil {
		return nil
	}
	if err := m.LinkErr(); errors.Is(err, link.ErrDuplicate) {
		return err
	}
	return nil
}

// Handle registers the routes that Join and Leave use on the daemon's socket.
func (m *Running) Handle(mux *http.ServeMux) {
	mux.HandleFunc("POST "+leavePath, m.serveLeave)
	mux.HandleFunc("POST "+rejoinPath, m.serveRejoin)
}

// maxSocketMessage is the maximum size of a request or response on these routes, in bytes.
const maxSocketMessage = 64 << 10

// socketResponse is a response: an error's kind and text, or empty on success.
type socketResponse struct {
	Kind string `json:"kind,omitempty"`
	Text string `json:"text,omitempty"`
}

func memberKinds() map[string]error {
	return map[string]error{
		"not_found": errdefs.ErrNotFound, "conflict": errdefs.ErrConflict, "unavailable": errdefs.ErrUnavailable, "denied": errdefs.ErrDenied,
		"duplicate": link.ErrDuplicate,
	}
}

func (a socketResponse) err() error {
	if a.Text == "" {
		return nil
	}
	if kind, ok := memberKinds()[a.Kind]; ok {
		return &memberError{text: a.Text, kind: kind}
	}
	return errors.New(a.Text)
}

// memberError is an error of the running daemon.
type memberError struct {
	text string
	kind error
}

// Error returns the daemon's error text.
func (e *memberError) Error() string { return e.text }

// Unwrap returns its kind.
func (e *memberError) Unwrap() error { return e.kind }

// callDaemon sends body as JSON to the running daemon of a data directory. It returns ErrUnavailable if the daemon does not respond.
func callDaemon(ctx context.Context, dataDir, path string, body any) error {
	text, err := json.Marshal(body)
	if err != nil {
		return fmt.Errorf("encode request: %w", err)
	}
	socket := datadir.SocketPath(dataDir)
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", socket)
	}}
	defer transport.CloseIdleConnections()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://cloister"+path, bytes.NewReader(text))
	if err != nil {
		return fmt.Errorf("create request: %w", err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(req)
	if err != nil {
		return errdefs.Unavailablef("the local daemon is not responding: %v", err)
	}
	defer func() { _ = resp.Body.Close() }()
	var a socketResponse
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxSocketMessage)).Decode(&a); err != nil {
		return fmt.Errorf("read the daemon's response: %w", err)
	}
	if resp.StatusCode != http.StatusOK && a.Text == "" { // as from a server without a leader
		return errdefs.Unavailablef("the local daemon responded with %s: see `cloister status`", resp.Status)
	}
	return a.err()
}

// writeResponse writes the response to callDaemon.
func writeResponse(w http.ResponseWriter, err error) {
	var a socketResponse
	if err != nil {
		a.Text = err.Error()
		for name, kind := range memberKinds() {
			if errors.Is(err, kind) {
				a.Kind = name
			}
		}
	}
	_ = json.NewEncoder(w).Encode(a) // the client may have disconnected
}
