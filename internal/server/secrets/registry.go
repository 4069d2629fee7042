package secrets

import (
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
)

// KeyRegistry and KeyUsername are the metadata keys that make a secret the password for a registry. Value never returns such a secret.
const (
	KeyRegistry = "cloister.dev/registry"
	KeyUsername = "cloister.dev/username"
)

// reservedKeys returns the metadata keys that decide who receives a secret.
func reservedKeys() []string { return []string{KeyHosts, KeyRegistry, KeyUsername} }

func (r *record) checkLogin() error {
	registry, isLogin := r.Metadata[KeyRegistry]
	_, bound := r.Metadata[KeyHosts]
	switch {
	case isLogin != (r.Metadata[KeyUsername] != ""):
		return errdefs.Invalidf("a registry password needs both a registry and a user name (metadata %s and %s)", KeyRegistry, KeyUsername)
	case !isLogin:
		return nil
	case bound:
		return errdefs.Invalidf("a registry password cannot be bound to hosts, because sandboxes cannot use it")
	}
	_, err := imagename.ParseRegistry(registry)
	return err
}

// RegistryLogin returns a project's most recently stored credentials for a canonical registry, or empty strings.
func (m *Manager) RegistryLogin(p types.Project, registry string) (username, password string) {
	var newest record
	for _, r := range m.records.Select(func(r record) bool { return r.Project == p }) {
		if host, err := imagename.ParseRegistry(r.Metadata[KeyRegistry]); err == nil && host == registry && r.UpdatedAt.After(newest.UpdatedAt) {
			newest = r
		}
	}
	return newest.Metadata[KeyUsername], newest.Value
}
