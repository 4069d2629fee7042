package membership

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// inviteTTL is the lifetime of a join token from Invite.
const inviteTTL = 5 * time.Minute

// LaunchAuthenticator authenticates hosts by the launch token, a shared secret. Answer verifies a host's proof and returns the server's, or ErrDenied.
type LaunchAuthenticator interface {
	Answer(ctx context.Context, proof []byte) ([]byte, error)
	// Ring records the checksum of a launched member's gossip keys. It returns the current keys, or nil if the member has them.
	Ring(m types.Member, sum []byte) [][]byte
}

// launched is the state of a server that was started by `cloister launch`.
type launched struct {
	auth     LaunchAuthenticator
	launchID uint32
	// servers is the highest launch ID that becomes a server.
	servers uint32
	// admitMu is held while a host with a launch ID is admitted.
	admitMu sync.Mutex
}

// SetLaunch sets the server's launch ID, the highest one that becomes a server, and the authenticator for other launched hosts. Call it
// before serving requests.
func (ms *Manager) SetLaunch(number, servers uint32, door LaunchAuthenticator) {
	ms.admission.launchID, ms.admission.servers, ms.admission.auth = number, servers, door
}

// Invite creates a join token for a host that proves knowledge of the launch token.
func (ms *Manager) Invite(ctx context.Context, req *clusterv1.InviteRequest) (*clusterv1.InviteResponse, error) {
	if ms.admission.auth == nil {
		return nil, errdefs.Unsupportedf("this server was not started with `cloister launch`; run that command on its host, or use `cloister join` with a join token")
	}
	proof, err := ms.admission.auth.Answer(ctx, req.GetProof())
	if err != nil {
		return nil, err
	}
	ask := TokenRequest{TTL: inviteTTL, byLaunchToken: true}
	if n := req.GetNumber(); n > 0 && n <= ms.admission.servers {
		ask.Role = types.RoleServer
	}
	made, err := ms.CreateToken(ctx, ask)
	if err != nil {
		return nil, fmt.Errorf("invite a host: %w", err)
	}
	return &clusterv1.InviteResponse{Proof: proof, Token: made.Text, Servers: ms.admission.servers}, nil
}

// RevokeInvites revokes the unused join tokens that hosts obtained with the launch token. It is part of rotating that token: a host that
// joined with one of them afterwards would receive the new one.
func (ms *Manager) RevokeInvites(ctx context.Context) error {
	if !ms.admission.enabled() {
		return nil
	}
	all, err := ms.admission.members.Tokens(ctx)
	if err != nil {
		return fmt.Errorf("list join tokens: %w", err)
	}
	for _, t := range all {
		if t.ByLaunchToken && tokenFrom(t, time.Now()).State == TokenValid {
			if err := ms.RevokeToken(ctx, t.ID); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkLaunchID returns ErrConflict if another host has m's launch ID. It requires the admission mutex.
func (j *admission) checkLaunchID(ctx context.Context, m *store.Member) error {
	if m.LaunchID == j.launchID {
		return errdefs.Conflictf("the server was launched as %d; launch this host with another --id", m.LaunchID)
	}
	all, err := j.members.Members(ctx)
	if err != nil {
		return fmt.Errorf("read members: %w", err)
	}
	for i := range all {
		if all[i].LaunchID == m.LaunchID && all[i].Member() != m.Member() {
			return errdefs.Conflictf("%s %s was launched as %d; launch this host with another --id, or run `cloister node rm %s` on the server",
				all[i].Role, all[i].Name, m.LaunchID, all[i].Name)
		}
	}
	return nil
}
