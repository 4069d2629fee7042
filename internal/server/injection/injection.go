// Package injection stores what the egress filter adds to the traffic of each sandbox, and sends it to the sandbox's node.
//
// Nodes cannot request values. The server fills in a sandbox's binding, which only API calls write, and pushes the result to the node that
// the sandbox's ID or stored placement names. A node's reports decide only when that happens.
//
// A Manager is safe for concurrent use. Lock order: a sandbox's lock, which is held across writes and pushes, then keysMu, then mu.
package injection

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/documents"
	"github.com/cloister-dev/cloister/internal/server/secrets"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// maxProjectBytes limits the bindings of a project together.
const maxProjectBytes = 64 << 20

// Config has the dependencies of a Manager.
type Config struct {
	// Store is nil on a node.
	Store   *store.Store
	Secrets *secrets.Manager
	// Outbound and Lookup validate the addresses of proxies. Lookup is net.Resolver.LookupNetIP.
	Outbound safedial.Rules
	Lookup   func(ctx context.Context, network, host string) ([]netip.Addr, error)
}

// binding is the record of a sandbox. It is immutable once cached.
type binding struct {
	Project  types.Project     `json:"project"`
	Template types.TemplateID  `json:"template"`
	Tokens   map[string]string `json:"tokens,omitempty"`
	// Revisions has one injection, and a second one while the node may have either.
	Revisions map[string]types.Injection `json:"revisions,omitempty"`
}

// size returns the bytes that a binding takes in the store, or 0 for an empty one.
func (b *binding) size() int {
	if len(b.Revisions)+len(b.Tokens) == 0 {
		return 0
	}
	content, _ := json.Marshal(b) // it has only strings
	return len(content)
}

// Manager binds injections to sandboxes.
type Manager struct {
	cfg     Config
	cluster *cluster.Cluster
	locks   *keylock.Set[types.SandboxID]
	wake    chan struct{}

	keysMu     sync.Mutex
	keys       *Keys
	storedKeys documents.Collection[string, storedKeys]

	bindings documents.Collection[types.SandboxID, binding]

	mu    sync.Mutex
	bytes map[types.Project]int
	// due has the time of each sandbox's next push. pushing counts the pushes of Run that are in flight.
	due     map[types.SandboxID]time.Time
	pushing map[types.NodeID]int
}

// New returns a Manager with the stored bindings.
func New(ctx context.Context, c *cluster.Cluster, cfg Config) (*Manager, error) {
	m := &Manager{
		cfg: cfg, cluster: c, locks: cluster.NewSandboxLocks(), wake: make(chan struct{}, 1), bytes: make(map[types.Project]int),
		due: make(map[types.SandboxID]time.Time), pushing: make(map[types.NodeID]int),
	}
	if cfg.Store == nil {
		return m, nil
	}
	if err := errors.Join(m.bindings.Load(ctx, cfg.Store, "injections"), m.storedKeys.Load(ctx, cfg.Store, "egress-keys")); err != nil {
		return nil, err
	}
	for _, b := range m.bindings.All() {
		m.bytes[b.Project] += b.size()
	}
	c.Index.Watch(func(e *cluster.Entry) {
		if box := &e.Sandbox; box.State == types.StateRunning && box.Egress.InjectionRevision() != "" {
			m.schedule(box.ID, 0) // it may have been resumed, moved or adopted
		}
	})
	return m, nil
}

// SpecOf returns a sandbox's current injection and its identity tokens.
func (m *Manager) SpecOf(box *types.Sandbox) Spec {
	b, _ := m.bindings.Get(box.ID)
	if b.Project != box.Project {
		return Spec{}
	}
	return Spec{in: b.Revisions[box.Egress.InjectionRevision()], tokens: b.Tokens}
}

// Injection returns the injection with its placeholders, and without the proxy's password and CA certificate.
func (s *Spec) Injection() types.Injection {
	in := s.in
	in.Proxy.Password, in.Proxy.CACert = "", ""
	return in
}

// Bind stores the spec of a new sandbox, and sends the values to its node. msg is the request that created the sandbox. Bind changes
// nothing if the sandbox has a binding. Errors: ErrExhausted, with CodeQuota.
func (m *Manager) Bind(ctx context.Context, box *types.Sandbox, msg *agentv1.CreateRequest, s *Spec) error {
	if s.in.IsZero() && len(s.tokens) == 0 {
		return nil
	}
	if !m.cluster.IsHome(box.NodeID, box.ID) {
		return errdefs.Unavailablef("sandbox %s is not on node %s, which reported it", box.ID, box.NodeID)
	}
	release, err := m.locks.Acquire(ctx, box.ID)
	if err != nil {
		return err
	}
	defer release()
	if _, bound := m.bindings.Get(box.ID); bound {
		return nil
	}
	b := binding{Project: types.Project(msg.GetProject()), Template: types.TemplateID(msg.GetTemplateId()), Tokens: s.tokens}
	b.Revisions = map[string]types.Injection{box.Egress.InjectionRevision(): s.in}
	if err := m.store(ctx, box.ID, b); err != nil {
		return err
	}
	m.push(ctx, box.ID)
	return nil
}

// Lock excludes other changes of a sandbox's rules until release is called.
func (m *Manager) Lock(ctx context.Context, id types.SandboxID) (release func(), err error) {
	return m.locks.Acquire(ctx, id)
}

// Replace replaces a sandbox's injection. It calls set, which must give the node the rules and index its response. Errors: those of
// Prepare and set; ErrExhausted, with CodeQuota.
func (m *Manager) Replace(ctx context.Context, id types.SandboxID, rules *types.EgressRules, in types.Injection, set func(*types.EgressRules) error) error {
	release, err := m.locks.Acquire(ctx, id)
	if err != nil {
		return err
	}
	defer release()
	box, err := m.cluster.Live(ctx, id)
	if err != nil {
		return err
	}
	b, bound := m.bindings.Get(id)
	if !bound {
		b = binding{Project: box.Project, Template: box.TemplateID}
	} else if b.Project != box.Project {
		return cluster.NotFound(id)
	}
	s, err := m.Prepare(ctx, in, b.Tokens)
	if err != nil {
		return err
	}
	rules = s.Apply(rules, true)
	before, after := box.Egress.InjectionRevision(), rules.InjectionRevision()
	if after != "" {
		b.Revisions = map[string]types.Injection{before: b.Revisions[before], after: s.in}
		if err := m.store(ctx, id, b); err != nil {
			return err
		}
	}
	err = set(rules)
	m.push(ctx, id) // a node that has rolled the change back also needs its values again
	if err != nil || before == "" {
		return err
	}
	b.Revisions = map[string]types.Injection{after: s.in}
	return m.store(context.WithoutCancel(ctx), id, b)
}

// store writes a binding, or deletes it if it is empty. The caller holds the sandbox's lock, and owns b.Revisions.
func (m *Manager) store(ctx context.Context, id types.SandboxID, b binding) error {
	maps.DeleteFunc(b.Revisions, func(_ string, in types.Injection) bool { return in.IsZero() })
	if len(b.Revisions)+len(b.Tokens) == 0 {
		return m.remove(ctx, id)
	}
	old, _ := m.bindings.Get(id)
	growth := b.size() - old.size()
	var err error
	if total := m.addBytes(b.Project, growth); growth > 0 && total > maxProjectBytes {
		err = errdefs.WithCode(errdefs.CodeQuota, errdefs.Exhaustedf("project %s has reached the limit of %d MiB for injected headers", b.Project, maxProjectBytes>>20))
	} else {
		err = m.bindings.Put(ctx, id, b)
	}
	if err != nil {
		m.addBytes(b.Project, -growth)
		return fmt.Errorf("store the injection of sandbox %s: %w", id, err)
	}
	return nil
}

// remove deletes a binding. The caller holds the sandbox's lock.
func (m *Manager) remove(ctx context.Context, id types.SandboxID) error {
	b, bound := m.bindings.Get(id)
	if !bound {
		return nil
	}
	if err := m.bindings.DeleteRecord(ctx, id); err != nil {
		return fmt.Errorf("delete the injection of sandbox %s: %w", id, err)
	}
	m.addBytes(b.Project, -b.size())
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.due, id)
	return nil
}

func (m *Manager) addBytes(p types.Project, n int) (total int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.bytes[p] += n
	return m.bytes[p]
}
