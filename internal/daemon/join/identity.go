package join

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// IdentityDir is the subdirectory of the data directory that stores a member's identity.
const IdentityDir = "identity"

// Choices are the options with which a host joined. Later starts use them unless a setting overrides them.
type Choices struct {
	Name    string            `json:"name"`
	Labels  map[string]string `json:"labels,omitempty"`
	Address string            `json:"address,omitempty"`
	// Fingerprint identifies the CA of the requested cluster. It is stored before the server responds.
	Fingerprint string `json:"fingerprint"`
	// Server is the address that was used to join.
	Server string `json:"server"`
	// Former are the addresses that Server has replaced. A server that was restored elsewhere may still run at one of them.
	Former []string `json:"former_servers,omitempty"`
	// TokenID is the ID of the join token. It is empty if the host joined with a version that did not store it.
	TokenID string `json:"token_id,omitempty"`
}

// ChoicesPath returns the file that stores a member's Choices.
func ChoicesPath(dataDir string) string { return filepath.Join(dataDir, IdentityDir, "choices.json") }

// TermPath returns the file in which a member stores the highest term that it has seen.
func TermPath(dataDir string) string { return filepath.Join(dataDir, IdentityDir, "term.json") }

// ReadChoices returns a data directory's Choices, or the zero value if it has none.
func ReadChoices(dataDir string) (Choices, error) {
	var c Choices
	text, err := os.ReadFile(ChoicesPath(dataDir))
	if errors.Is(err, os.ErrNotExist) {
		return c, nil
	}
	if err == nil {
		err = json.Unmarshal(text, &c)
	}
	if err != nil {
		return c, fmt.Errorf("read %s: %w", ChoicesPath(dataDir), err)
	}
	return c, nil
}

func (c *Choices) write(dataDir string) error {
	text, err := json.Marshal(c)
	if err == nil {
		err = os.MkdirAll(filepath.Dir(ChoicesPath(dataDir)), 0o700)
	}
	if err == nil {
		err = durable.Write(ChoicesPath(dataDir), append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", ChoicesPath(dataDir), err)
	}
	return nil
}

// OpenIdentity returns the identity of a host that has joined or started to join. Errors: ErrNotFound.
func OpenIdentity(dataDir string) (*auth.Identity, error) {
	if store.IsReplicated(datadir.StoreDir(dataDir)) { // a node's identity may remain from before it became a server
		return nil, errdefs.NotFoundf("%s belongs to a server", dataDir)
	}
	return auth.OpenIdentity(filepath.Join(dataDir, IdentityDir))
}

// RequireRole returns the identity of a host that has joined with the role. Otherwise it returns ErrConflict with the remedy.
func RequireRole(cfg *config.Config, role types.Role) (*auth.Identity, error) {
	id, err := OpenIdentity(cfg.DataDir)
	switch {
	case errors.Is(err, errdefs.ErrNotFound) && datadir.IsServer(cfg.DataDir):
		return nil, serverDirError(cfg.DataDir)
	case errors.Is(err, errdefs.ErrNotFound):
		return nil, errdefs.Conflictf("%s has no identity: this host has not joined a cluster; run `cloister join SERVER --token TOKEN --role %s`", cfg.DataDir, role)
	case err != nil:
		return nil, err
	case !id.Joined():
		return nil, UnfinishedError()
	case id.Member().Role != role:
		return nil, errdefs.Conflictf("this host joined as a %s: start it with `cloister %s`, or remove it from the cluster with `cloister leave`", id.Member().Role, id.Member().Role)
	}
	return id, nil
}

// CheckNotMember returns ErrConflict if the data directory belongs to a member, and so cannot run a server.
func CheckNotMember(dataDir string) error {
	id, err := OpenIdentity(dataDir)
	if errors.Is(err, errdefs.ErrNotFound) {
		return nil
	}
	if err != nil {
		return err
	}
	role := id.Member().Role
	return errdefs.Conflictf("%s belongs to a %s that joined a cluster: start it with `cloister %s`, remove it with `cloister leave`, or choose another --data-dir",
		dataDir, role, role)
}

func serverDirError(dataDir string) error {
	return errdefs.Conflictf("%s belongs to a server (`cloister up` or `cloister server`) with its own cluster: "+
		"delete it and all its sandboxes with `cloister down --purge`, or choose another --data-dir", dataDir)
}

// Servers returns the server addresses to try: the one used to join, then those that the server advertises, except former ones.
func (c *Choices) Servers(id *auth.Identity) []string {
	all := id.Servers()
	if c.Server == "" {
		return all
	}
	return append([]string{c.Server}, slices.DeleteFunc(all, func(at string) bool { return at == c.Server || slices.Contains(c.Former, at) })...)
}

// UnfinishedError returns the error for a host whose join is incomplete.
func UnfinishedError() error {
	return errdefs.Conflictf("this host has not finished joining: repeat `cloister join` with a token")
}

// StoreChoicesAsFlags adds the name and the labels with which a server joined to its start flags, because a single server reads no Choices.
func StoreChoicesAsFlags(cfg *config.Config) error {
	c, choicesErr := ReadChoices(cfg.DataDir)
	set, err := cfg.Labels()
	if err = errors.Join(choicesErr, err); err != nil {
		return err
	}
	var flags []string
	if c.Name != "" && c.Name != cfg.NodeName {
		flags = append(flags, "--node-name="+c.Name)
	}
	labels := slices.Clone(cfg.NodeLabels)
	for _, key := range slices.Sorted(maps.Keys(c.Labels)) {
		if _, overridden := set[key]; !overridden {
			labels = append(labels, key+"="+c.Labels[key])
		}
	}
	if len(labels) > len(cfg.NodeLabels) {
		flags = append(flags, "--node-labels="+strings.Join(labels, ","))
	}
	_, err = config.AddStartFlags(cfg.DataDir, flags)
	return err
}
