package users

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/flight"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// revoker revokes the sessions and credentials of a user who was removed or demoted, or who changed a password.
type revoker interface {
	RevokeUserAccess(ctx context.Context, u types.UserRef, gone bool) error
	RevokeSession(ctx context.Context, u types.UserRef, id string) error
	RevokeOtherSessions(ctx context.Context, u types.UserRef, stays string) error
}

// Manager manages the users of a cluster. It is safe for concurrent use.
type Manager struct {
	records  *store.Store
	cluster  *cluster.Cluster
	keys     revoker
	hasher   *hasher
	throttle *loginThrottle
	queues   *queues
	// secret derives the TOTP secrets.
	secret   []byte
	provider Provider
	grants   []types.Grant
	// settingPassword merges concurrent identical SetPassword calls, and recentPasswords recognizes a repeat shortly afterward.
	settingPassword flight.Group[submission, struct{}]
	recentPasswords submissions
	// changing is held while a quota is stored, so that the stored and the enforced quota agree.
	changing sync.Mutex
}

// Config holds the dependencies of the user manager. All fields are optional. Records is nil on a node, which then has no users.
type Config struct {
	Records *store.Store
	// Secret derives the TOTP secrets.
	Secret []byte
	// Provider is the identity provider for single sign-on. Grants maps its groups to roles.
	Provider Provider
	Grants   []types.Grant
}

// New returns the user manager of a cluster.
func New(cl *cluster.Cluster, keys revoker, cfg Config) *Manager {
	ps := &Manager{
		records: cfg.Records, cluster: cl, keys: keys, hasher: newHasher(), throttle: newLoginThrottle(), queues: newQueues(), secret: cfg.Secret, provider: cfg.Provider, grants: cfg.Grants,
	}
	ps.loadQuotas()
	return ps
}

// requireServer fails on a node, which has no user records.
func (ps *Manager) requireServer() error {
	if ps.records == nil {
		return errdefs.Unsupportedf("users are managed by the cluster's server; send the request there")
	}
	return nil
}

// Find returns the user with ref's name and ID, so never a later user of the same name. It runs on every request and reads memory only.
func (ps *Manager) Find(ref types.UserRef) (types.User, bool) {
	if ps.records == nil {
		return types.User{}, false
	}
	u, ok := ps.records.User(ref.Name)
	return u, ok && u.ID == ref.ID
}

// List returns the users in the request's scope, sorted by name.
func (ps *Manager) List(ctx context.Context) ([]types.User, error) {
	if err := ps.requireServer(); err != nil {
		return nil, err
	}
	out := []types.User{}
	for _, u := range ps.records.Users() {
		if u, seen := seenFrom(types.ScopeOf(ctx), u); seen {
			out = append(out, u)
		}
	}
	return out, nil
}

// EachRole calls f for each role that a user has in a project.
func (ps *Manager) EachRole(f func(types.Project)) {
	if ps.records == nil {
		return
	}
	for _, u := range ps.records.Users() {
		for p := range u.Projects {
			f(p)
		}
	}
}

// Get returns a user in the request's scope. Errors: ErrNotFound.
func (ps *Manager) Get(ctx context.Context, name string) (types.User, error) {
	if err := ps.requireServer(); err != nil {
		return types.User{}, err
	}
	if u, ok := ps.records.User(strings.ToLower(name)); ok {
		if u, seen := seenFrom(types.ScopeOf(ctx), u); seen {
			return u, nil
		}
	}
	return types.User{}, errdefs.NotFoundf("user %.80q does not exist", name)
}

// seenFrom redacts a user for a scope. A project sees only users with a role in it, and only their role and grants there.
func seenFrom(scope types.Scope, u types.User) (types.User, bool) {
	if scope.Unconfined() {
		return u, true
	}
	role, there := u.Projects[scope.Project()]
	grants := u.Grants[scope.Project()]
	u.Role, u.Projects, u.Order, u.Grants = "", nil, nil, nil
	if len(grants) > 0 {
		u.Grants = map[types.Project][]string{scope.Project(): grants}
	}
	if there {
		u.Projects = map[types.Project]types.UserRole{scope.Project(): role}
	}
	return u, there
}

// Request describes a user to create. Role is optional, and is either a role in Project or a cluster role.
type Request struct {
	Name, Mail string
	Role       string
	Project    types.Project
	// LinkTTL is the lifetime of the invitation. 0 means one hour.
	LinkTTL time.Duration
}

const userIDPrefix = "user"

// Create creates a user and an invitation to set a password. Errors: ErrInvalid, ErrConflict, ErrNotFound for the project.
func (ps *Manager) Create(ctx context.Context, req Request) (types.User, Invitation, error) {
	if err := ps.requireServer(); err != nil {
		return types.User{}, Invitation{}, err
	}
	u, err := newUser(req)
	if err != nil {
		return types.User{}, Invitation{}, err
	}
	life, err := invitationTTL(req.LinkTTL)
	if err != nil {
		return types.User{}, Invitation{}, err
	}
	u.CreatedBy = types.IssuerOf(ctx)
	open := invite(ctx, &u, life)
	if err := ps.records.CreateUser(ctx, u); err != nil {
		return types.User{}, Invitation{}, err
	}
	ps.cluster.Quotas.SetUserCreated(u.Name, u.CreatedAt)
	ps.emit(ctx, "user_created", u.Name, "created")
	return u, open, nil
}

func newUser(req Request) (types.User, error) {
	name, err := types.NewUserName(req.Name)
	if err != nil {
		return types.User{}, err
	}
	u := types.User{UserRef: types.UserRef{Name: name, ID: userIDPrefix + strings.ToLower(rand.Text())}, CreatedAt: time.Now().UTC()}
	if u.Mail, err = parseMail(req.Mail); err != nil {
		return types.User{}, err
	}
	if req.Role == "" {
		return u, nil
	}
	role, err := types.ParseUserRole(req.Role)
	switch {
	case err != nil:
		return types.User{}, err
	case role.IsClusterRole():
		u.Role = role
	default:
		u.Projects = map[types.Project]types.UserRole{req.Project: role}
	}
	return u, nil
}

// update changes a user's record. It records the order in which the user joined projects, and who gave new roles and grants.
func (ps *Manager) update(ctx context.Context, name string, change func(*types.User) error) (types.User, error) {
	return ps.records.UpdateUser(ctx, name, func(u *types.User) error {
		u.Order = u.OrderedProjects() // fix the current order before change adds a project
		before := permissionsOf(u)
		if err := change(u); err != nil {
			return err
		}
		u.Order = u.OrderedProjects()
		return recordGiven(u, before, types.IssuerOf(ctx))
	})
}

// Remove deletes a user. The user's password and keys stop working immediately. Errors: ErrNotFound.
func (ps *Manager) Remove(ctx context.Context, name string) error {
	u, err := ps.Get(ctx, name)
	if err != nil {
		return err
	}
	if err := ps.records.DeleteUser(ctx, u.Name); err != nil {
		return err
	}
	ps.cluster.Quotas.SetUser(u.Name, types.Quota{})
	ps.emit(ctx, "user_removed", u.Name, "removed")
	if err := ps.keys.RevokeUserAccess(ctx, u.UserRef, true); err != nil {
		return fmt.Errorf("user %s was removed, but credentials issued with the user's keys may remain (see `cloister token ls`): %w", u.Name, err)
	}
	return nil
}

// SetRole replaces a user's role in the request's project. An empty role removes the role and all grants there. Errors: ErrInvalid,
// ErrNotFound.
func (ps *Manager) SetRole(ctx context.Context, name, text string) (types.User, error) {
	role, err := parseRole(text, false)
	if err != nil {
		return types.User{}, err
	}
	p := types.ScopeOf(ctx).Project()
	return ps.changeRole(ctx, name, role, false, func(u *types.User) error {
		if u.Projects == nil {
			u.Projects = make(map[types.Project]types.UserRole, 1)
		}
		u.Projects[p] = role
		if role == "" {
			setGrants(u, p, nil) // the grants go with the role
		}
		maps.DeleteFunc(u.Projects, func(_ types.Project, r types.UserRole) bool { return r == "" })
		return nil
	})
}

// SetClusterRole replaces a user's cluster role. An empty role removes it. Errors: ErrInvalid, ErrNotFound.
func (ps *Manager) SetClusterRole(ctx context.Context, name, text string) (types.User, error) {
	role, err := parseRole(text, true)
	if err != nil {
		return types.User{}, err
	}
	u, err := ps.changeRole(ctx, name, role, true, func(u *types.User) error { u.Role = role; return nil })
	if err != nil || role == types.UserAdmin {
		return u, err
	}
	if err := ps.keys.RevokeUserAccess(ctx, u.UserRef, false); err != nil {
		return u, fmt.Errorf("user %s is not an administrator, but join tokens issued with the user's keys may remain (see `cloister token ls`): %w", u.Name, err)
	}
	return u, nil
}

func parseRole(text string, ofCluster bool) (types.UserRole, error) {
	if text == "" {
		return "", nil
	}
	role, err := types.ParseUserRole(text)
	switch {
	case err != nil:
		return "", err
	case ofCluster && !role.IsClusterRole():
		return "", errdefs.Invalidf("role %s is a project role; the cluster roles are operator and admin", role)
	case !ofCluster && role.IsClusterRole():
		return "", errdefs.Invalidf("role %s is a cluster role; the project roles are viewer, member and owner", role)
	}
	return role, nil
}

// changeRole applies how, which sets a role in the request's project or in the cluster, and emits the event.
func (ps *Manager) changeRole(ctx context.Context, name string, role types.UserRole, ofCluster bool, how func(*types.User) error) (types.User, error) {
	if err := ps.requireServer(); err != nil {
		return types.User{}, err
	}
	p, was := types.Project(""), types.UserRole("")
	if !ofCluster {
		p = types.ScopeOf(ctx).Project()
	}
	u, err := ps.update(ctx, strings.ToLower(name), func(u *types.User) error {
		if was = u.Role; !ofCluster {
			was = u.Projects[p]
		}
		return how(u)
	})
	if err != nil {
		return types.User{}, err
	}
	where := "in the cluster"
	if !ofCluster {
		where = "in the project " + p.String()
	}
	what := "has the role " + string(role) + " " + where
	switch {
	case role == "" && was == "":
		what = "has no role " + where
	case role == "":
		what = "no longer has the role " + string(was) + " " + where
	}
	ps.cluster.Emit(ctx, cluster.Event{
		Type: "user_role_changed", Project: p, Message: fmt.Sprintf("user %s %s", u.Name, what), Fields: map[string]string{"user": u.Name, "role": string(role)},
	})
	u, _ = seenFrom(types.ScopeOf(ctx), u)
	return u, nil
}

func (ps *Manager) emit(ctx context.Context, kind, name, what string) {
	ps.cluster.Emit(ctx, cluster.Event{Type: kind, Message: fmt.Sprintf("user %s %s", name, what), Fields: map[string]string{"user": name}})
}
