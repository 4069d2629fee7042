package webhook

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"log/slog"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Hook sends events of a project to a URL.
type Hook struct {
	ID      string        `json:"id"`
	Project types.Project `json:"project"`
	URL     string        `json:"url"`
	// Events are the event types to send. Empty means all.
	Events []string `json:"events,omitempty"`
	// Secret is the signing key.
	Secret string `json:"secret"`
	// Anywhere is set if a cluster administrator chose the URL, which exempts it from the outbound rules.
	Anywhere  bool      `json:"anywhere,omitempty"`
	Off       bool      `json:"off,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	// IssuedBy is who last set the URL.
	IssuedBy types.Issuer `json:"issued_by,omitzero"`
	// E2B selects the body and the signature of E2B's webhooks. Only those have a Name.
	E2B  bool   `json:"e2b,omitempty"`
	Name string `json:"name,omitempty"`
}

// Config holds the dependencies of the webhook manager.
type Config struct {
	// Records is nil on a node, which then has no webhooks.
	Records  Records
	History  cluster.History
	Outbound safedial.Rules
	Log      *slog.Logger
}

// Manager manages the webhooks of all projects.
type Manager struct {
	cfg Config
	// guarded enforces the outbound rules. open reaches any address that the host can.
	guarded, open *http.Client

	mu  sync.RWMutex
	all map[string]*sender // by ID
	// listening is a copy of all by project, so that appending an event needs no lock.
	listening atomic.Pointer[map[types.Project][]*sender]
	// begin starts or restarts a sender's goroutines. It is nil unless Run is running.
	begin func(*sender)
}

// New returns a manager without webhooks. Call Load to read the stored ones.
func New(cfg Config) *Manager {
	return &Manager{cfg: cfg, guarded: newClient(&cfg.Outbound), open: newClient(nil), all: make(map[string]*sender)}
}

// The limits on the number of webhooks.
const (
	maxOfProject = 10
	maxHooks     = 2000
)

// Change lists the fields of a webhook to set. A nil field is left unchanged.
type Change struct {
	URL     *string
	Events  *[]string
	Enabled *bool
	// E2B makes it a webhook in E2B's format.
	E2B *E2BChange
	// Anywhere means that the caller is a cluster administrator.
	Anywhere bool

	issuer types.Issuer
}

func (c Change) apply(h *Hook) error {
	if c.URL != nil {
		to, err := checkURL(*c.URL)
		if err != nil {
			return err
		}
		h.URL, h.Anywhere, h.IssuedBy = to, c.Anywhere, c.issuer
	}
	if c.Events != nil {
		kinds, err := checkEvents(*c.Events, h.Project)
		if err != nil {
			return err
		}
		h.Events = kinds
	}
	if c.Enabled != nil {
		h.Off = !*c.Enabled
	}
	if c.E2B != nil {
		return c.E2B.apply(h)
	}
	return nil
}

// Create creates a webhook for future events of the request's project. The result includes its secret.
// Errors: ErrInvalid, ErrConflict if a limit is reached, ErrDenied for a URL that the caller may not reach.
func (hs *Manager) Create(ctx context.Context, c Change) (Hook, error) {
	if err := hs.requireServer(); err != nil {
		return Hook{}, err
	}
	h := Hook{ID: "hook" + strings.ToLower(rand.Text()[:16]), Project: types.ScopeOf(ctx).Project(), Secret: newSecret(), CreatedAt: time.Now().UTC()}
	if c.URL == nil {
		return Hook{}, errdefs.Invalidf("url is missing")
	}
	c.issuer = types.IssuerOf(ctx)
	if err := errors.Join(c.apply(&h), hs.checkReach(ctx, c)); err != nil {
		return Hook{}, err
	}
	newest, err := hs.cfg.History.Query(ctx, cluster.EventQuery{Limit: 1})
	if err != nil {
		return Hook{}, err
	}
	s := newSender(hs, record{Hook: h})
	for _, e := range newest {
		s.state.After = e.ID
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	own := 0
	for _, other := range hs.all {
		if other.project == h.Project {
			own++
		}
	}
	if own >= maxOfProject || len(hs.all) >= maxHooks {
		return Hook{}, errdefs.Conflictf("project %s has %d webhooks and the cluster has %d; the limits are %d and %d, so remove one first", h.Project, own, len(hs.all), maxOfProject, maxHooks)
	}
	if err := s.save(ctx); err != nil {
		return Hook{}, err
	}
	hs.all[h.ID] = s
	hs.listen()
	hs.start(s)
	return h, nil
}

func newSender(hs *Manager, r record) *sender {
	return &sender{hooks: hs, project: r.Project, changed: make(chan struct{}, 1), refusals: make(chan struct{}, 1), state: r}
}

// listen rebuilds listening from all. It requires mu.
func (hs *Manager) listen() {
	by := make(map[types.Project][]*sender)
	for _, s := range hs.all {
		by[s.project] = append(by[s.project], s)
	}
	hs.listening.Store(&by)
}

func newSecret() string {
	var raw [32]byte
	_, _ = rand.Read(raw[:]) // crypto/rand never returns an error
	return secretPrefix + base64.StdEncoding.EncodeToString(raw[:])
}

func (hs *Manager) requireServer() error {
	if hs.cfg.Records == nil {
		return errdefs.Unsupportedf("webhooks are managed by the cluster's server; send the request there")
	}
	return nil
}

const maxURL = 2048

func checkURL(text string) (string, error) {
	u, err := url.Parse(strings.TrimSpace(text))
	if err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http" || u.User != nil || len(text) > maxURL {
		return "", errdefs.Invalidf("url %.200q: must be https://HOST/PATH of at most %d bytes, without a user name or password", text, maxURL)
	}
	u.Fragment = ""
	return u.String(), nil
}

// resolveTimeout limits the DNS lookup of checkReach. It can be short, because each delivery checks the address again.
const resolveTimeout = 2 * time.Second

// checkReach rejects a URL that the outbound rules would block. Errors: ErrDenied.
func (hs *Manager) checkReach(ctx context.Context, c Change) error {
	if c.URL == nil || c.Anywhere {
		return nil
	}
	u, err := url.Parse(strings.TrimSpace(*c.URL))
	if err != nil {
		return nil // checkURL reports the error
	}
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()
	return hs.cfg.Outbound.Check(ctx, u)
}

func checkEvents(asked []string, p types.Project) ([]string, error) {
	known := make([]string, 0, 64)
	for _, t := range cluster.EventTypes() {
		if p == "" || !cluster.IsClusterEvent(t.Name) {
			known = append(known, t.Name)
		}
	}
	var out []string
	for _, kind := range asked {
		kind = strings.ToLower(strings.TrimSpace(kind))
		if p != "" && cluster.IsClusterEvent(kind) {
			return nil, errdefs.Invalidf("event type %.80q never occurs in the project %s: cluster events belong to the project %s", kind, p, types.Project(""))
		}
		if !slices.Contains(known, kind) {
			return nil, errdefs.Invalidf("event type %.80q: must be one of %s", kind, strings.Join(known, ", "))
		}
		out = append(out, kind)
	}
	slices.Sort(out)
	return slices.Compact(out), nil
}

// List returns the webhooks in the request's scope with their recent deliveries, oldest webhook first.
func (hs *Manager) List(ctx context.Context) []Status {
	hs.mu.RLock()
	defer hs.mu.RUnlock()
	out := []Status{}
	for _, s := range hs.all {
		if types.ScopeOf(ctx).Sees(s.project) {
			out = append(out, s.sent())
		}
	}
	slices.SortFunc(out, func(a, b Status) int { return a.Hook.CreatedAt.Compare(b.Hook.CreatedAt) })
	return out
}

// Get returns a webhook with its recent deliveries. Errors: ErrNotFound.
func (hs *Manager) Get(ctx context.Context, id string) (Status, error) {
	s, err := hs.find(ctx, id)
	if err != nil {
		return Status{}, err
	}
	return s.sent(), nil
}

func (hs *Manager) find(ctx context.Context, id string) (*sender, error) {
	if err := hs.requireServer(); err != nil {
		return nil, err
	}
	hs.mu.RLock()
	defer hs.mu.RUnlock()
	s := hs.all[strings.ToLower(strings.TrimSpace(id))]
	if s == nil || !types.ScopeOf(ctx).Sees(s.project) {
		return nil, errdefs.NotFoundf("webhook %.80q does not exist", id)
	}
	return s, nil
}

// Update changes a webhook, which continues from its last event. Errors: ErrInvalid, ErrNotFound, ErrDenied for a URL that the caller may
// not reach.
func (hs *Manager) Update(ctx context.Context, id string, c Change) (Status, error) {
	s, err := hs.find(ctx, id)
	if err != nil {
		return Status{}, err
	}
	if err := hs.checkReach(ctx, c); err != nil {
		return Status{}, err
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	if hs.all[s.hook().ID] != s {
		return Status{}, errdefs.NotFoundf("webhook %.80q does not exist", id)
	}
	c.issuer = types.IssuerOf(ctx)
	if err := s.change(ctx, c); err != nil {
		return Status{}, err
	}
	hs.start(s) // restart with the new settings
	return s.sent(), nil
}

// Delete stops and deletes a webhook. Errors: ErrNotFound.
func (hs *Manager) Delete(ctx context.Context, id string) error {
	s, err := hs.find(ctx, id)
	if err != nil {
		return err
	}
	hs.mu.Lock()
	defer hs.mu.Unlock()
	return hs.drop(ctx, s)
}

// Issued returns the hooks whose URL was set by an issuer that matches.
func (hs *Manager) Issued(ctx context.Context, match func(types.Issuer) bool) []types.Issued {
	var out []types.Issued
	for _, s := range hs.List(ctx) {
		if h := s.Hook; match(h.IssuedBy) {
			out = append(out, types.Issued{
				Kind: types.IssuedWebhook, Name: h.ID, Detail: h.URL, Project: &h.Project,
				Revoke: func(ctx context.Context) error { return hs.Delete(ctx, h.ID) },
				Suspend: func(ctx context.Context) error {
					_, err := hs.Update(ctx, h.ID, Change{Enabled: new(false)})
					return err
				},
			})
		}
	}
	return out
}

// DeleteProject deletes the webhooks of a deleted project.
func (hs *Manager) DeleteProject(ctx context.Context, p types.Project) {
	hs.mu.Lock()
	defer hs.mu.Unlock()
	for _, s := range hs.all {
		if s.project != p {
			continue
		}
		if err := hs.drop(ctx, s); err != nil { // the next server start retries
			hs.cfg.Log.LogAttrs(ctx, slog.LevelWarn, "webhook of a deleted project not removed", slog.String("webhook", s.hook().ID), slog.Any("err", err))
		}
	}
}
