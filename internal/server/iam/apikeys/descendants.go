package apikeys

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/membership"
)

// Descendants is everything that a key created, directly or through other keys: keys, join tokens, the hosts that joined with them, and other
// access.
type Descendants struct {
	Keys    []Key
	Tokens  []membership.Token
	Members []membership.ClusterMember
	Access  []types.Issued
}

// servers lists and removes the servers, which have no member records.
type servers interface {
	ListMembers(ctx context.Context) ([]membership.ClusterMember, error)
	Remove(ctx context.Context, idOrName string, force bool) error
}

// UseServers includes servers among the descendants of keys. Call it before serving requests.
func (km *Manager) UseServers(s servers) { km.servers = s }

func (km *Manager) listHosts(ctx context.Context) ([]membership.ClusterMember, error) {
	members, err := km.hosts.ListMembers(ctx)
	if err != nil || km.servers == nil {
		return members, err
	}
	more, err := km.servers.ListMembers(ctx)
	return append(members, more...), err
}

func (km *Manager) evict(ctx context.Context, m membership.ClusterMember) error {
	if m.Role == types.RoleServer {
		return km.servers.Remove(ctx, m.ID, true)
	}
	return km.hosts.Evict(ctx, m)
}

// empty reports whether the key has no descendants.
func (d Descendants) empty() bool { return len(d.Keys)+len(d.Tokens)+len(d.Members)+len(d.Access) == 0 }

// withValidTokens returns d without the join tokens that are no longer valid. A server can repeat its join with a used one.
func (d Descendants) withValidTokens() Descendants {
	d.Tokens = slices.DeleteFunc(slices.Clone(d.Tokens), func(t membership.Token) bool {
		return t.State != membership.TokenValid && (t.Role != types.RoleServer || t.State != "used")
	})
	return d
}

// GetKey returns a key of the caller's project and its descendants. For a revoked key, only the ID is set. Errors: ErrNotFound if neither
// the key nor a descendant exists.
func (km *Manager) GetKey(ctx context.Context, id string) (Key, Descendants, error) {
	keys, err := km.ListKeys(ctx)
	if err != nil {
		return Key{}, Descendants{}, err
	}
	d, err := km.descendants(ctx, id)
	if err != nil {
		return Key{}, Descendants{}, err
	}
	at := slices.IndexFunc(keys, func(k Key) bool { return k.ID == id })
	switch {
	case at >= 0:
		return keys[at], d, nil
	case d.empty():
		return Key{}, Descendants{}, errdefs.NotFoundf("key %.80q does not exist", id)
	}
	return Key{ID: id}, d, nil
}

// descendants finds a key's descendants. It searches the whole cluster for a caller with cluster scope, whose keys can create keys in any
// project. Otherwise it searches only the caller's project.
func (km *Manager) descendants(ctx context.Context, id string) (Descendants, error) {
	if !types.ScopeOf(ctx).Unconfined() {
		keys, err := km.ListKeys(ctx)
		keys = descendantsOf(keys, id)
		return Descendants{Keys: keys, Access: km.issuedByKey(ctx, id, keys)}, err
	}
	keys, err := km.ListKeys(types.InCluster(ctx))
	if err != nil {
		return Descendants{}, err
	}
	tokens, err := km.hosts.ListTokens(ctx)
	if err != nil {
		return Descendants{}, err
	}
	members, err := km.listHosts(ctx)
	if err != nil {
		return Descendants{}, err
	}
	keys = descendantsOf(keys, id)
	return Descendants{
		Keys:    keys,
		Access:  km.issuedByKey(types.InCluster(ctx), id, keys),
		Tokens:  slices.DeleteFunc(tokens, func(t membership.Token) bool { return !slices.Contains(t.Ancestors, id) }),
		Members: slices.DeleteFunc(members, func(m membership.ClusterMember) bool { return !slices.Contains(m.Ancestors, id) }),
	}, nil
}

func descendantsOf(keys []Key, id string) []Key {
	return slices.DeleteFunc(slices.Clone(keys), func(k Key) bool { return !slices.Contains(k.Ancestors, id) })
}

// revokePasses limits the revocation passes. A descendant can create more keys until it is revoked itself.
const revokePasses = 5

// RevokeWithDescendants revokes a key and all its descendants, and removes the hosts that they admitted, with their sandboxes. It returns what it revoked,
// even after an error, and can be retried. Errors: ErrNotFound, ErrConflict if no admin key would remain.
func (km *Manager) RevokeWithDescendants(ctx context.Context, id string) (Descendants, error) {
	ended := Descendants{Keys: []Key{}, Tokens: []membership.Token{}, Members: []membership.ClusterMember{}}
	for range revokePasses {
		key, d, err := km.GetKey(ctx, id)
		if err != nil {
			if errors.Is(err, errdefs.ErrNotFound) && !ended.empty() {
				return ended, nil
			}
			return ended, err
		}
		d = d.withValidTokens()
		if key.Name != "" {
			if err := km.checkAdminRemains(ctx, id, d.Keys); err != nil {
				return ended, err
			}
			d.Keys = slices.Insert(d.Keys, 0, key) // revoke it first, because it can create more
		}
		if d.empty() {
			return ended, nil
		}
		if err := km.revokeAll(ctx, d, &ended); err != nil {
			return ended, err
		}
	}
	return ended, errdefs.Unavailablef("key %s or its descendants are still creating credentials; retry", id)
}

// checkAdminRemains returns ErrConflict if the revocation would leave no cluster admin key.
func (km *Manager) checkAdminRemains(ctx context.Context, id string, descent []Key) error {
	if !types.ScopeOf(ctx).Unconfined() {
		return nil // a project needs no admin key, because the cluster's can manage it
	}
	keys, err := km.ListKeys(types.InCluster(ctx))
	if err != nil {
		return err
	}
	for _, k := range keys {
		if k.IsClusterAdmin() && k.ID != id && !slices.ContainsFunc(descent, func(d Key) bool { return d.ID == k.ID }) {
			return nil
		}
	}
	return errdefs.Conflictf("this would revoke the last admin key; first run `cloister key create NAME --role admin` as root on the server")
}

// revokeAll revokes all of d and adds it to ended. It continues if revoking other access or removing a host fails.
func (km *Manager) revokeAll(ctx context.Context, d Descendants, ended *Descendants) error {
	ctx = types.InCluster(ctx) // nodes run the sandboxes of every project
	for _, k := range d.Keys {
		if err := km.revoke(ctx, k); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return err
		}
		ended.Keys = append(ended.Keys, k)
	}
	for _, t := range d.Tokens {
		if err := km.hosts.RevokeToken(ctx, t.ID); err != nil {
			return err
		}
		ended.Tokens = append(ended.Tokens, t)
	}
	var errs []error
	for _, one := range d.Access {
		if err := withdraw(ctx, &one, false); err != nil {
			errs = append(errs, err)
			continue
		}
		ended.Access = append(ended.Access, one)
	}
	for _, m := range d.Members {
		if err := km.evict(ctx, m); err != nil {
			errs = append(errs, fmt.Errorf("remove %s %s from the cluster: %w", m.Role, m.Name, err))
			continue
		}
		ended.Members = append(ended.Members, m)
	}
	return errors.Join(errs...)
}
