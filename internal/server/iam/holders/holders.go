// Package holders decides whether the API key or session that fetched a sandbox's token may still use it. It stores nothing, has no locks,
// and reads only the in-memory copies of keys and users.
package holders

import (
	"context"
	"slices"
	"strings"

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
	return types.Holder(act.Verb + "." + act.Resource + "." + p.String() + "." + keyID)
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
	p := types.ParseProject(parts[2])
	return c.allows(&key, p, rbac.Action{Verb: parts[0], Resource: parts[1]}) || c.allows(&key, p, rbac.Action{Verb: "use", Resource: parts[1]})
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
	keys := c.keys.ValidKeysOf(types.UserRef{})
	all, _ := c.users.List(types.InCluster(ctx)) // fails only where no users are stored
	for i := range all {
		keys = append(keys, c.keys.ValidKeysOf(types.UserRef{ID: all[i].ID, Name: all[i].Name})...)
	}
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
