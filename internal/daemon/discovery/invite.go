package discovery

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
)

// inviteTimeout limits an invitation request.
const inviteTimeout = 15 * time.Second

// Invite is a server's response to a host that knows the launch token.
type Invite struct {
	// Token is a join token. It is for a server if the number in the request is at most Servers.
	Token   string
	Servers uint32
}

// RequestInvite requests a join token from the server at HOST:PORT. It does not verify the server's certificate. Instead, both sides prove that
// they know the launch token, bound to this TLS connection. It returns ErrDenied if either proof fails, and returns RPC and connection
// errors unchanged. number is the host's launch ID if it may become a server, and otherwise 0.
func RequestInvite(ctx context.Context, server string, key auth.LaunchKey, number uint32) (Invite, error) {
	ctx, cancel := context.WithTimeout(ctx, inviteTimeout)
	defer cancel()
	raw, err := (&tls.Dialer{Config: &tls.Config{
		MinVersion: tls.VersionTLS13, NextProtos: []string{"http/1.1"}, SessionTicketsDisabled: true,
		InsecureSkipVerify: true, //nolint:gosec // the proofs are bound to the connection, so a man in the middle cannot relay them
	}}).DialContext(ctx, "tcp", server)
	if err != nil {
		return Invite{}, err
	}
	defer func() { _ = raw.Close() }() // the response has been read
	conn, ok := raw.(*tls.Conn)
	if !ok {
		return Invite{}, errdefs.Unavailablef("%s does not support TLS", server)
	}
	state := conn.ConnectionState()
	proof, err := key.Prove(&state, true)
	if err != nil {
		return Invite{}, err
	}
	once := make(chan net.Conn, 1) // another connection would need another proof
	once <- conn
	transport := &http.Transport{DialTLSContext: func(context.Context, string, string) (net.Conn, error) {
		select {
		case c := <-once:
			return c, nil
		default:
			return nil, errdefs.Unavailablef("%s closed the connection", server)
		}
	}}
	defer transport.CloseIdleConnections()
	resp, err := clusterv1connect.NewJoinServiceClient(&http.Client{Transport: transport}, "https://"+server).Invite(ctx, &clusterv1.InviteRequest{Proof: proof, Number: number})
	if err != nil {
		return Invite{}, err
	}
	return Invite{resp.GetToken(), resp.GetServers()}, key.Check(&state, false, resp.GetProof())
}

// Inviter is the server's side of RequestInvite.
type Inviter struct{ Key auth.LaunchKey }

// wrongProofDelay delays the response to a wrong proof, to slow down guessing.
const wrongProofDelay = time.Second

// stateKey is the context key for a request's TLS connection state.
type stateKey struct{}

// WithTLSState adds the TLS connection state to each request's context.
func WithTLSState(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), stateKey{}, r.TLS)))
	})
}

// Answer verifies the client's proof and returns the server's. Errors: ErrDenied.
func (d Inviter) Answer(ctx context.Context, proof []byte) ([]byte, error) {
	state, _ := ctx.Value(stateKey{}).(*tls.ConnectionState)
	if state == nil {
		return nil, errdefs.Deniedf("invitation requests require TLS")
	}
	if err := d.Key.Check(state, true, proof); err != nil {
		retry.Wait(ctx, wrongProofDelay)
		return nil, errdefs.Deniedf("this cluster was launched with another token")
	}
	return d.Key.Prove(state, false)
}
