package servertest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
)

// Records is an in-memory replacement for the store and the history.
type Records struct {
	mu        sync.Mutex
	templates map[types.TemplateID]types.Template
	nodes     map[types.NodeID]types.Node
	settings  map[types.NodeID]types.NodeSettings
	policy    json.RawMessage
	keys      map[string]apikeys.Key
	secrets   map[string]string // key id by secret
	revoked   map[string]*apikeys.EndedError
	events    []cluster.Event
	projects  map[types.Project]types.ProjectRecord
	quotas    map[types.Project]types.Quota
	retained  map[types.Project]map[string]int64
	usage     []types.Usage
	runs      []types.CountedRun
	users     map[string]types.User
	volumes   map[string]types.Volume // by NameKey
	classes   map[string]types.StorageClass
	class     string // the default one
	networks  networks
	workshops workshops
	documents sync.Map
	failing   error
	reads     int

	beforeWorkshopDeletion atomic.Pointer[func()]
}

// NewRecords returns empty records.
func NewRecords() *Records {
	return &Records{
		templates: make(map[types.TemplateID]types.Template), nodes: make(map[types.NodeID]types.Node),
		settings: make(map[types.NodeID]types.NodeSettings),
		keys:     make(map[string]apikeys.Key), secrets: make(map[string]string), revoked: make(map[string]*apikeys.EndedError), projects: make(map[types.Project]types.ProjectRecord),
		quotas: make(map[types.Project]types.Quota),
		users:  make(map[string]types.User), volumes: make(map[string]types.Volume), classes: make(map[string]types.StorageClass),
		networks: newNetworks(), workshops: make(workshops),
	}
}

// FailHistory makes Append fail, until err is nil.
func (r *Records) FailHistory(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failing = err
}

// TemplateReads counts the reads of single templates.
func (r *Records) TemplateReads() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.reads
}

// CreateTemplate implements the server's storage interface.
func (r *Records) CreateTemplate(_ context.Context, t types.Template) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, old := range r.templates {
		for _, n := range t.Names {
			if old.Project == t.Project && slices.Contains(old.Names, n) {
				return errdefs.Conflictf("template name %q is taken", n)
			}
		}
	}
	r.templates[t.ID] = t
	return nil
}

// Template implements the server's storage interface.
func (r *Records) Template(_ context.Context, ref string) (types.Template, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.reads++
	for _, t := range r.templates {
		if t.MatchesKey(ref) {
			return t, nil
		}
	}
	return types.Template{}, errdefs.NotFoundf("template %q does not exist", ref)
}

// UpdateTemplate implements the server's storage interface.
func (r *Records) UpdateTemplate(_ context.Context, id types.TemplateID, change func(*types.Template) error) (types.Template, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t, ok := r.templates[id]
	if !ok {
		return t, errdefs.NotFoundf("template %q does not exist", id)
	}
	t.Names, t.Builds, t.Tags = slices.Clone(t.Names), slices.Clone(t.Builds), maps.Clone(t.Tags)
	if err := change(&t); err != nil {
		return t, err
	}
	r.templates[id] = t
	return t, nil
}

// DeleteTemplate implements the server's storage interface.
func (r *Records) DeleteTemplate(_ context.Context, id types.TemplateID) (types.Template, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	t, ok := r.templates[id]
	if !ok {
		return t, errdefs.NotFoundf("template %q does not exist", id)
	}
	delete(r.templates, id)
	return t, nil
}

// RetainedImages implements the server's storage interface.
func (r *Records) RetainedImages(context.Context) (map[types.Project]map[string]int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.retained), nil
}

// PutRetainedImages implements the server's storage interface.
func (r *Records) PutRetainedImages(_ context.Context, p types.Project, sizes map[string]int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.retained == nil {
		r.retained = make(map[types.Project]map[string]int64)
	}
	if r.retained[p] = sizes; len(sizes) == 0 {
		delete(r.retained, p)
	}
	return nil
}

// Templates implements the server's storage interface.
func (r *Records) Templates(context.Context) ([]types.Template, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]types.Template, 0, len(r.templates))
	for _, t := range r.templates {
		out = append(out, t)
	}
	slices.SortFunc(out, func(a, b types.Template) int { return cmp.Compare(a.ID, b.ID) })
	return out, nil
}

// PutNode implements the server's storage interface.
func (r *Records) PutNode(_ context.Context, n types.Node) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.nodes[n.ID] = n
	return nil
}

// DeleteNode implements the server's storage interface.
func (r *Records) DeleteNode(ctx context.Context, id types.NodeID) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.nodes, id)
	return nil
}

// DeleteNodeSettings implements the server's storage interface.
func (r *Records) DeleteNodeSettings(_ context.Context, id types.NodeID) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.settings, id)
	return nil
}

// Nodes implements the server's storage interface.
func (r *Records) Nodes(context.Context) ([]types.Node, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]types.Node, 0, len(r.nodes))
	for _, n := range r.nodes {
		out = append(out, n)
	}
	return out, nil
}

// NodeSettings implements the server's storage interface.
func (r *Records) NodeSettings(context.Context) (map[types.NodeID]types.NodeSettings, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.settings), nil
}

// UpdateNodeSettings implements the server's storage interface.
func (r *Records) UpdateNodeSettings(
	_ context.Context, id types.NodeID, change func(*types.NodeSettings) error,
) (types.NodeSettings, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.settings[id]
	next := old.Clone()
	if err := change(&next); err != nil {
		return types.NodeSettings{}, err
	}
	r.settings[id] = next
	return next, nil
}

// SchedulerPolicy implements the server's storage interface.
func (r *Records) SchedulerPolicy(context.Context) (json.RawMessage, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.policy == nil {
		return nil, errdefs.NotFoundf("no policy is stored")
	}
	return r.policy, nil
}

// PutSchedulerPolicy implements the server's storage interface.
func (r *Records) PutSchedulerPolicy(_ context.Context, policy json.RawMessage) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.policy = policy
	return nil
}

// Secret implements the server's storage interface.
func (*Records) Secret(_ context.Context, name string, size int) ([]byte, error) {
	return []byte(strings.Repeat(name, size)[:size]), nil
}

// CreateKey implements the server's storage interface.
func (r *Records) CreateKey(_ context.Context, req apikeys.KeyRequest) (apikeys.Key, string, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	id := fmt.Sprintf("key%d", len(r.secrets)+1)
	secret := fmt.Sprintf("e2b_%040x", len(r.secrets)+1)
	r.keys[id] = apikeys.Key{ID: id, Name: req.Name, Hint: auth.HintOf(secret), Role: req.Role, Permissions: req.Permissions, Project: req.Project, Ancestors: req.Ancestors, User: req.User, Session: req.Session, SignedIn: req.SignedIn, ExpiresAt: req.ExpiresAt, CreatedAt: time.Now()}
	r.secrets[secret] = id
	return r.keys[id], secret, nil
}

// Keys implements the server's storage interface.
func (r *Records) Keys(context.Context) ([]apikeys.Key, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]apikeys.Key, 0, len(r.keys))
	for _, k := range r.keys {
		out = append(out, k)
	}
	slices.SortFunc(out, func(a, b apikeys.Key) int { return cmp.Compare(a.ID, b.ID) })
	return out, nil
}

// KeyByID implements apikeys.Records.
func (r *Records) KeyByID(id string) (apikeys.Key, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k, ok := r.keys[id]
	return k, ok
}

// UserKeys implements apikeys.Records.
func (r *Records) UserKeys(u types.UserRef) []apikeys.Key {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(r.keys)), func(k apikeys.Key) bool { return k.User != u })
}

// RenameKey implements the server's storage interface.
func (r *Records) RenameKey(_ context.Context, id, name string) (apikeys.Key, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	k, ok := r.keys[id]
	if !ok {
		return k, errdefs.NotFoundf("key %q does not exist", id)
	}
	k.Name = name
	r.keys[id] = k
	return k, nil
}

// RevokeKey implements the server's storage interface.
func (r *Records) RevokeKey(_ context.Context, id string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	k, ok := r.keys[id]
	if !ok {
		return errdefs.NotFoundf("key %q does not exist", id)
	}
	delete(r.keys, id)
	r.revoked[id] = &apikeys.EndedError{Key: k, RevokedAt: time.Now()}
	return nil
}

// Authenticate implements the API's interface.
func (r *Records) Authenticate(_ context.Context, key string) (apikeys.Key, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	id := r.secrets[key]
	k, ok := r.keys[id]
	switch ended := r.revoked[id]; {
	case ended != nil:
		return apikeys.Key{}, ended
	case !ok:
		return apikeys.Key{}, errdefs.NotFoundf("no such key")
	case !k.ExpiresAt.IsZero() && time.Now().After(k.ExpiresAt):
		return apikeys.Key{}, &apikeys.EndedError{Key: k}
	}
	return k, nil
}

// Append implements the server's storage interface.
func (r *Records) Append(_ context.Context, events []cluster.Event) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failing != nil {
		return r.failing
	}
	for _, e := range events {
		known := func(o cluster.Event) bool { return o.NodeID == e.NodeID && o.Sequence == e.Sequence }
		if e.Sequence != 0 && slices.ContainsFunc(r.events, known) {
			continue
		}
		e.ID = int64(len(r.events) + 1)
		r.events = append(r.events, e)
	}
	return nil
}

// Query implements the server's storage interface.
func (r *Records) Query(_ context.Context, q cluster.EventQuery) ([]cluster.Event, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := []cluster.Event{}
	for _, e := range r.events {
		if q.Scope.Sees(e.Project) && (q.SandboxID == "" || e.SandboxID == q.SandboxID) && (q.Type == "" || e.Type == q.Type) && e.ID > q.After &&
			(q.Before == 0 || e.ID < q.Before) &&
			!e.Time.Before(q.Since) && (len(q.Types) == 0 || slices.Contains(q.Types, e.Type)) {
			out = append(out, e)
		}
	}
	if !q.Oldest && q.After == 0 && q.Since.IsZero() {
		out = out[:max(0, len(out)-q.Offset)]
		return out[max(0, len(out)-q.Limit):], nil
	}
	out = out[min(len(out), q.Offset):]
	return out[:min(len(out), q.Limit)], nil
}

// Agents reaches nodes in this process.
type Agents struct {
	mu    sync.Mutex
	nodes map[types.NodeID]agentv1connect.AgentServiceClient
	// bucket is what the nodes stored, by checkpoint.
	bucket map[string]kept
	// imageCopies has the names of the evicted images in the bucket.
	imageCopies map[string]bool
}

// kept is a checkpoint in the fake bucket, with its encryption key if it has one.
type kept struct {
	box *agentv1.Sandbox
	key []byte
}

// Stored returns the checkpoints in the shared bucket, sorted.
func (a *Agents) Stored() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Sorted(maps.Keys(a.bucket))
}

// store puts a checkpoint into the bucket. A nil b deletes it.
func (a *Agents) store(checkpoint string, b *agentv1.Sandbox, key []byte) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if b == nil {
		delete(a.bucket, checkpoint)
		return
	}
	if a.bucket == nil {
		a.bucket = make(map[string]kept)
	}
	a.bucket[checkpoint] = kept{b, key}
}

// stored returns a checkpoint's sandbox, or nil if the key is wrong.
func (a *Agents) stored(checkpoint string, key []byte) *agentv1.Sandbox {
	a.mu.Lock()
	defer a.mu.Unlock()
	k := a.bucket[checkpoint]
	if k.key != nil && !bytes.Equal(k.key, key) {
		return nil
	}
	return k.box
}

// Readable returns the checkpoints in the bucket that are not encrypted.
func (a *Agents) Readable() (ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, k := range a.bucket {
		if k.key == nil {
			ids = append(ids, id)
		}
	}
	return ids
}

// Agent implements cluster.Agents.
func (a *Agents) Agent(id types.NodeID) (agentv1connect.AgentServiceClient, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	c, ok := a.nodes[id]
	return c, ok
}

// Set connects a node, or disconnects it with nil.
func (a *Agents) Set(id types.NodeID, c agentv1connect.AgentServiceClient) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if c == nil {
		delete(a.nodes, id)
		return
	}
	a.nodes[id] = c
}
