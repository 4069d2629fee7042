package transfer

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/grant"
)

// registrationWait is how long a request waits for the node's first registration. It is below stallTimeout.
const registrationWait = 20 * time.Second

// access is what the server has told the node about grants. It outlasts the link.
type access struct {
	key atomic.Pointer[grant.Key]
	// known is closed at the first registration.
	known chan struct{}
}

// SetGrantKey applies the response to a registration.
func (t *Transfers) SetGrantKey(key []byte) {
	if t.access.key.Swap(new(grant.Key(key))) == nil {
		close(t.access.known)
	}
}

// rule returns the artifacts of which a request's grant must name one.
type rule func(*http.Request) []grant.Artifact

func checkpointRule(r *http.Request) []grant.Artifact {
	return []grant.Artifact{grant.Checkpoint(r.PathValue("id"))}
}

func retentionRule(r *http.Request) []grant.Artifact {
	return []grant.Artifact{grant.Retention(r.PathValue("digest"))}
}

func sentryRule(*http.Request) []grant.Artifact { return []grant.Artifact{grant.Sentries} }

func guestRule(r *http.Request) []grant.Artifact {
	generation, _ := strconv.ParseInt(r.URL.Query().Get("generation"), 10, 64) // the handler rejects a malformed one
	return []grant.Artifact{grant.Guest(r.PathValue("id"), generation)}
}

// checkpointHeader names the checkpoint for which an image is requested.
const checkpointHeader = "Cloister-Checkpoint"

func (t *Transfers) imageRule(r *http.Request) []grant.Artifact {
	digest := r.PathValue("digest")
	if m, err := t.cfg.Checkpoints.Get(r.Header.Get(checkpointHeader)); err == nil && m.ImageDigest == digest {
		return []grant.Artifact{grant.Image(digest), grant.Checkpoint(m.ID)}
	}
	return []grant.Artifact{grant.Image(digest)}
}

// authorize returns ErrDenied unless the caller is a server or has a grant. A node in a server's process authenticates as that server.
func (t *Transfers) authorize(r *http.Request, needs rule) error {
	var caller types.Member
	if t.cfg.MemberOf != nil {
		caller, _ = t.cfg.MemberOf(r.Context()) // an unknown caller has no role
	}
	if caller.Role == types.RoleServer {
		return nil
	}
	wait, cancel := context.WithTimeout(r.Context(), registrationWait)
	defer cancel()
	select {
	case <-t.access.known:
	case <-wait.Done():
		return errdefs.Unavailablef("node %s has not registered with a server yet", t.cfg.Node)
	}
	granted := func(a grant.Artifact) bool {
		return t.access.key.Load().Allows(r.Header.Get(grant.Header), types.NodeID(caller.ID), a)
	}
	if caller.Role == types.RoleNode && slices.ContainsFunc(needs(r), granted) {
		return nil
	}
	return errdefs.Deniedf("%s has no grant from the server for this transfer", caller)
}
