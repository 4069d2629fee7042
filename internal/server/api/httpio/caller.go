package httpio

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/holders"
	"github.com/cloister-dev/cloister/internal/server/imagecache"
)

// Caller is the authenticated sender of a request.
type Caller struct {
	// KeyID is the ID of the API key, or "local".
	KeyID string
	// Role is the caller's authority over hosts. It is KeyRoot on the local socket, and never KeyAdmin for keys outside the project
	// "default".
	Role types.KeyRole
	// Ancestors has the IDs of the key's ancestors, with its creator last.
	Ancestors []string
	// User owns the key, and ExpiresAt is its expiry. Either may be zero. Keys that the caller creates inherit both as limits.
	User      types.UserRef
	ExpiresAt time.Time
	// Session is set for a signed-in user. UseGrant is set if the caller has the grant to use the route's resource type.
	Session, UseGrant bool
	// Workshop and Participant are only set for a workshop participant.
	Workshop, Participant string
	// Rights checks further permissions of the caller, and issues single-use tickets on its behalf.
	Rights interface {
		May(path, project string) bool
		// Require returns ErrDenied unless the caller has the grant, or a role that includes it.
		Require(verb, resource string) error
		Ticket(paths ...string) (ticket string, until time.Time, err error)
	}
	// Created is what the request created, for the log and the audit log. Target is the request's target if the path does not name it.
	Created, Target string
	// RequestedName is the requested name, which the audit log records if the request fails.
	RequestedName string
}

// SetCreated records the IDs of what a request created.
func SetCreated(r *http.Request, ids ...string) {
	if c, ok := r.Context().Value(callerKey{}).(*Caller); ok {
		c.Created = strings.Join(ids, ",")
	}
}

// SetTarget records the target of a request whose path does not name it.
func SetTarget(r *http.Request, what string) {
	if c, ok := r.Context().Value(callerKey{}).(*Caller); ok {
		c.Target = what
	}
}

// SetRequestedName records the name in a request's body, for auditing a failure.
func SetRequestedName(r *http.Request, name string) {
	if c, ok := r.Context().Value(callerKey{}).(*Caller); ok {
		c.RequestedName = name
	}
}

// SetUser records the user that a request to a public route authenticated.
func SetUser(r *http.Request, u types.UserRef) {
	if c, ok := r.Context().Value(callerKey{}).(*Caller); ok {
		c.User, c.Target = u, u.Name
	}
}

// Lineage returns the ancestor key IDs for anything that the caller creates, with its own ID last. It returns nil for root.
func (c Caller) Lineage() []string {
	if c.Role == types.KeyRoot {
		return nil
	}
	return slices.Concat(c.Ancestors, []string{c.KeyID})
}

// Key returns the ID of the caller's key, or "" for root.
func (c Caller) Key() string {
	if c.Role == types.KeyRoot {
		return ""
	}
	return c.KeyID
}

// MayUse reports whether the caller may use the route's type of resource, and therefore read its tokens.
func (c Caller) MayUse() bool { return c.UseGrant || c.Role.Covers(types.KeySandboxes) }

// Holder returns the holder that the caller's tokens for a sandbox or VM are bound to.
func (c Caller) Holder(box *types.Sandbox) types.Holder {
	return holders.Of(c.Key(), box, func(resource string) bool { return c.Rights.Require("use", resource) == nil })
}

// CheckAttachments denies a new sandbox or VM that mounts volumes, or whose metadata names a network, unless the caller may use these.
func (c Caller) CheckAttachments(volumes int, metadata map[string]string) error {
	if volumes > 0 || metadata[types.KeyMounts] != "" {
		if err := c.Rights.Require("use", "volumes"); err != nil {
			return err
		}
	}
	if metadata[types.KeyNetwork] != "" {
		return c.Rights.Require("use", "networks")
	}
	return nil
}

// CheckSecrets denies a caller who injects the named secrets and may not use secrets.
func (c Caller) CheckSecrets(names map[string]bool) error {
	if len(names) == 0 {
		return nil
	}
	return c.Rights.Require("use", "secrets")
}

// Puller returns the caller as the user of an image name. A pull needs the permission of a build.
func (c Caller) Puller() imagecache.Caller {
	return imagecache.Caller{Role: c.Role, MayBuild: func() error { return c.Rights.Require("create", "templates") }}
}

type callerKey struct{}

// WithCaller stores c in the context. The caller may still fill it in before the handler runs.
func WithCaller(ctx context.Context, c *Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// CallerOf returns the sender of a request, or the zero Caller if it is unknown.
func CallerOf(r *http.Request) Caller {
	if c, ok := r.Context().Value(callerKey{}).(*Caller); ok {
		return *c
	}
	return Caller{}
}
