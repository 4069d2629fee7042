package daemon

import (
	"errors"

	"github.com/cloister-dev/cloister/internal/config"
	"github.com/cloister-dev/cloister/internal/enroll"
	"github.com/cloister-dev/cloister/internal/sandbox"
)

// RolesOf returns the roles that the machine of a data directory has: the one that it joined a cluster in, else those of a
// server, with a node unless server-only says otherwise. Errors: ErrConflict where a join was not finished.
func RolesOf(cfg *config.Config) (Roles, error) {
	id, err := enroll.OpenIdentity(cfg.DataDir)
	switch {
	case errors.Is(err, sandbox.ErrNotFound):
		return Roles{Server: true, Node: !cfg.ServerOnly, Proxy: cfg.ProxyAddr != ""}, nil
	case err != nil:
		return Roles{}, err
	case !id.Joined():
		return Roles{}, enroll.UnfinishedJoin()
	}
	role := id.Member().Role
	return Roles{Node: role == sandbox.RoleNode, Proxy: role == sandbox.RoleProxy}, nil
}
