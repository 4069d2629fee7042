package standalone

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
)

// store is a stand-in for the cluster store. It has only the templates and the outbound ceilings, cached in a file. It is safe for concurrent use.
type store struct {
	path string
	// self returns the host's cluster membership.
	self   func() cluster.Membership
	secret []byte
	// writable lets an unjoined node record its own templates.
	writable bool

	*copied
}

// copied is the template cache.
type copied struct {
	// writing is held during a change, and is locked before mu.
	writing sync.Mutex

	mu   sync.RWMutex
	held templateFile
}

// templateFile is the format of the cache file.
type templateFile struct {
	Version   string           `json:"version"`
	Templates []types.Template `json:"templates"`
	// Ceilings are by project name. They are nil in a file from before 0.4.
	Ceilings map[string]*types.EgressCeiling `json:"ceilings"`
}

func newStore(path string, self func() cluster.Membership) *store {
	return &store{path: path, self: self, copied: &copied{}}
}

// with returns the store with a token secret; the templates are shared.
func (s *store) with(secret []byte) *store {
	next := *s
	next.secret = secret
	return &next
}

// load reads the cache file. It ignores a damaged file, so the templates are fetched again.
func (s *store) load() error {
	text, err := os.ReadFile(s.path)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the template cache: %w", err)
	}
	var kept templateFile
	if json.Unmarshal(text, &kept) != nil {
		return nil
	}
	if kept.Ceilings == nil { // the version that wrote the file may have ignored them
		kept.Version = ""
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = kept
	return nil
}

func (s *store) version() string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.held.Version
}

func (s *store) ceilings() map[string]*types.EgressCeiling {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.held.Ceilings
}

// replace stores the server's templates. It omits builds that are not ready, because no sandbox can start from them.
func (s *store) replace(version string, all []types.Template, ceilings map[string]*types.EgressCeiling) error {
	for i := range all {
		all[i].Builds = slices.DeleteFunc(slices.Clone(all[i].Builds), func(b types.Build) bool { return b.State != types.BuildReady })
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.save(templateFile{Version: version, Templates: all, Ceilings: ceilings})
}

// save writes the cache file. It requires writing.
func (s *store) save(kept templateFile) error {
	text, err := json.Marshal(kept)
	if err == nil {
		err = durable.Write(s.path, text, 0o600)
	}
	if err != nil {
		return fmt.Errorf("write the template cache: %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = kept
	return nil
}

// knownBuilds returns the checkpoint IDs that belong to a cached template.
func (s *store) knownBuilds(ids []string) []string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	known := make(map[string]bool)
	for i := range s.held.Templates {
		for _, b := range s.held.Templates[i].Builds {
			known[b.ID] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return !known[id] })
}

// Template returns a template by ID, or by name in its project.
func (s *store) Template(_ context.Context, key string) (types.Template, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, t := range s.held.Templates {
		if t.MatchesKey(key) {
			return t, nil
		}
	}
	return types.Template{}, errdefs.NotFoundf("template %q is not known on this node", key)
}

// Templates returns all templates.
func (s *store) Templates(context.Context) ([]types.Template, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return slices.Clone(s.held.Templates), nil
}

// CreateTemplate records a template of an unjoined node.
func (s *store) CreateTemplate(_ context.Context, t types.Template) error {
	if !s.writable {
		return s.refuse("templates are")
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.save(templateFile{Templates: append(slices.Clip(s.held.Templates), t)})
}

// UpdateTemplate changes a template of an unjoined node.
func (s *store) UpdateTemplate(_ context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error) {
	if !s.writable {
		return types.Template{}, s.refuse("templates are")
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	all := slices.Clone(s.held.Templates)
	i := slices.IndexFunc(all, func(t types.Template) bool { return t.ID == id })
	if i < 0 {
		return types.Template{}, errdefs.NotFoundf("template %q is not known on this node", id)
	}
	t := &all[i]
	t.Names, t.Builds, t.Tags = slices.Clone(t.Names), slices.Clone(t.Builds), maps.Clone(t.Tags)
	if err := change(t); err != nil {
		return types.Template{}, err
	}
	return *t, s.save(templateFile{Templates: all})
}

// Secret returns the token secret from the server. Any other secret is generated at random.
func (s *store) Secret(_ context.Context, name string, size int) ([]byte, error) {
	if name == tokenSecretName && len(s.secret) == size {
		return s.secret, nil
	}
	fresh := make([]byte, size)
	_, _ = rand.Read(fresh) // never fails
	return fresh, nil
}

// tokenSecretName is the name under which the control plane requests the token secret.
const tokenSecretName = "sandbox-access-token"

// Node records are not stored, because the node registers at each start. Idempotency keys are not stored either, because the only node
// tracks those of its own sandboxes.

func (s *store) PutNode(context.Context, types.Node) error             { return nil }
func (s *store) Nodes(context.Context) ([]types.Node, error)           { return nil, nil }
func (s *store) ChangePin(context.Context, types.Pin, types.Pin) error { return nil }
func (s *store) Unpin(context.Context, string) error                   { return nil }

func (s *store) GetPin(context.Context, string) (types.Pin, error) {
	return types.Pin{}, errdefs.NotFoundf("no idempotency keys are stored on a node")
}

func (s *store) Pin(_ context.Context, p types.Pin, _ time.Duration) (kept types.Pin, was bool, err error) {
	return p, false, nil
}

func (s *store) NodeSettings(context.Context) (map[types.NodeID]types.NodeSettings, error) {
	return map[types.NodeID]types.NodeSettings{}, nil
}

func (s *store) SchedulerPolicy(context.Context) (json.RawMessage, error) {
	return nil, errdefs.NotFoundf("no policy is stored on a node")
}

// Cluster-wide operations are rejected with an error that names the server.

func (s *store) refuse(what string) error { return s.self().ServerOnly(what) }

func (s *store) DeleteNode(context.Context, types.NodeID) error { return s.refuse("nodes are") }
func (s *store) RevokeKey(context.Context, string) error        { return s.refuse("keys are") }

func (s *store) RenameKey(context.Context, string, string) (apikeys.Key, error) {
	return apikeys.Key{}, s.refuse("keys are")
}

func (s *store) Keys(context.Context) ([]apikeys.Key, error) { return nil, s.refuse("keys are") }

func (*store) KeyByID(string) (apikeys.Key, bool) { return apikeys.Key{}, false }

func (*store) UserKeys(types.UserRef) []apikeys.Key { return nil }

func (s *store) CreateKey(context.Context, apikeys.KeyRequest) (apikeys.Key, string, error) {
	return apikeys.Key{}, "", s.refuse("keys are")
}

func (s *store) DeleteTemplate(context.Context, types.TemplateID) (types.Template, error) {
	return types.Template{}, s.refuse("templates are")
}

func (*store) RetainedImages(context.Context) (map[types.Project]map[string]int64, error) {
	return map[types.Project]map[string]int64{}, nil
}

func (*store) PutRetainedImages(context.Context, types.Project, map[string]int64) error { return nil }

func (s *store) UpdateNodeSettings(context.Context, types.NodeID, func(*types.NodeSettings) error) (types.NodeSettings, error) {
	return types.NodeSettings{}, s.refuse("nodes are")
}

func (s *store) DeleteNodeSettings(context.Context, types.NodeID) error {
	return s.refuse("nodes are")
}

func (s *store) PutSchedulerPolicy(context.Context, json.RawMessage) error {
	return s.refuse("scheduling is")
}
