// Package holders decides whether the API key or session that fetched a sandbox's token may still use it. It stores nothing, has no locks,
// and reads only the in-memory copies of keys and users.
package holders

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/iam/rbac"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
)

// Of returns the holder for a key's tokens of a sandbox or VM. A key that may not use all sandboxes only receives the tokens of those that
// it creates, so these depend on its permission to create. An empty keyID means root.
func Of(keyID string, box *types.Sandbox, mayUse func(resource string) bool) types.Holder {
	if keyID == "" {
		return ""
	}
	act := rbac.Action{Verb: "create", Resource: "sandboxes"}
	if types.VMID(box.ID).Valid() {
		act.Resource = "vms"
	}
	if mayUse(act.Resource) {
		act.Verb = "use"
	}
	return holder(keyID, box.Project, act)
}

func holder(keyID string, p types.Project, act rbac.Action) types.Holder {
	return types.Holder(scope(p, act) + "." + keyID)
}

func scope(p types.Project, act rbac.Action) string {
	return act.Verb + "." + act.Resource + "." + p.String()
}

// Checker checks holders against the current keys and users. It is safe for concurrent use.
type Checker struct {
	keys  *apikeys.Manager
	users *users.Manager
}

// New returns a Checker.
func New(keys *apikeys.Manager, us *users.Manager) *Checker { return &Checker{keys: keys, users: us} }

// Valid reports whether a holder's key exists, has not expired, and still has the permission.
func (c *Checker) Valid(h types.Holder) bool {
	parts := strings.SplitN(string(h), ".", 4)
	if len(parts) != 4 {
		return false
	}
	key, err := c.keys.ValidKey(parts[3])
	if err != nil {
		return false
	}
	return c.holds(&key, types.ParseProject(parts[2]), rbac.Action{Verb: parts[0], Resource: parts[1]})
}

// holds reports whether a key may use the tokens that depend on an action.
func (c *Checker) holds(key *apikeys.Key, p types.Project, act rbac.Action) bool {
	return c.allows(key, p, act) || c.allows(key, p, rbac.Action{Verb: "use", Resource: act.Resource})
}

// allows reports whether both a key and its user may perform an action in a project.
func (c *Checker) allows(key *apikeys.Key, p types.Project, act rbac.Action) bool {
	ofKey := rbac.OfKey(key.Role, key.Project)
	admin := key.Session || ofKey.Has(rbac.AdminCluster)
	inProject := key.Session || key.Project == p && (ofKey.Has(rbac.UseProject) || rbac.Allows(key.Permissions, act))
	if (key.User == types.UserRef{}) {
		return admin || inProject
	}
	u, ok := c.users.Find(key.User)
	if !ok {
		return false
	}
	ofUser := rbac.OfUser(&u, p)
	return admin && ofUser.Has(rbac.AdminCluster) || inProject && (ofUser.Has(rbac.UseProject) || rbac.Allows(u.Grants[p], act))
}

// OfSandboxes returns a function that lists the valid holders of a project's sandbox tokens, newest key first. The function caches its
// results, and is not safe for concurrent use.
func (c *Checker) OfSandboxes(ctx context.Context) func(types.Project) []types.Holder {
	keys := c.validKeys(ctx)
	slices.SortFunc(keys, func(a, b apikeys.Key) int { return b.CreatedAt.Compare(a.CreatedAt) })
	known := make(map[types.Project][]types.Holder)
	return func(p types.Project) []types.Holder {
		found, ok := known[p]
		if ok {
			return found
		}
		for i := range keys {
			for _, verb := range []string{"use", "create"} {
				if act := (rbac.Action{Verb: verb, Resource: "sandboxes"}); c.allows(&keys[i], p, act) {
					found = append(found, holder(keys[i].ID, p, act))
					break
				}
			}
		}
		known[p] = found
		return found
	}
}

// validKeys returns all keys and sessions that have not expired.
func (c *Checker) validKeys(ctx context.Context) []apikeys.Key {
	keys := c.keys.ValidKeysOf(types.UserRef{})
	all, _ := c.users.List(types.InCluster(ctx)) // fails only where no users are stored
	for i := range all {
		keys = append(keys, c.keys.ValidKeysOf(types.UserRef{ID: all[i].ID, Name: all[i].Name})...)
	}
	return keys
}

// OfKey describes the valid holders of one key or session. Each has the form SCOPE.KEY_ID.
type OfKey struct {
	KeyID string
	// ExpiresAt is zero if the key never expires.
	ExpiresAt time.Time
	// All means that every scope is valid. Otherwise Scopes lists them in ascending order.
	All    bool
	Scopes []string
}

// anyProject is not a valid project name, so only a key that is valid in all projects is valid in it.
const anyProject types.Project = "*"

// List returns all holders that Valid accepts, sorted by key ID.
func (c *Checker) List(ctx context.Context) []OfKey {
	var out []OfKey
	keys := c.validKeys(ctx)
	for i := range keys {
		of := OfKey{KeyID: keys[i].ID, ExpiresAt: keys[i].ExpiresAt, All: c.allows(&keys[i], anyProject, rbac.Action{Verb: "use", Resource: "sandboxes"})}
		if !of.All {
			of.Scopes = c.scopes(&keys[i])
		}
		if of.All || len(of.Scopes) > 0 {
			out = append(out, of)
		}
	}
	slices.SortFunc(out, func(a, b OfKey) int { return strings.Compare(a.KeyID, b.KeyID) })
	return out
}

// scopes returns the valid scopes of a key that is limited to some projects.
func (c *Checker) scopes(key *apikeys.Key) []string {
	projects := []types.Project{key.Project}
	if key.Session {
		u, _ := c.users.Find(key.User) // a removed user has no projects
		projects = slices.AppendSeq(slices.Collect(maps.Keys(u.Projects)), maps.Keys(u.Grants))
	}
	var out []string
	for _, p := range projects {
		for _, act := range []rbac.Action{
			{Verb: "use", Resource: "sandboxes"}, {Verb: "create", Resource: "sandboxes"}, {Verb: "use", Resource: "vms"}, {Verb: "create", Resource: "vms"},
		} {
			if c.holds(key, p, act) {
				out = append(out, scope(p, act))
			}
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
