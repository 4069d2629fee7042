package sandboxes

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// ListQuery selects sandboxes. The zero value selects all, newest first.
type ListQuery struct {
	// States filters by state. Empty means any. Deleted sandboxes are never listed.
	States []types.SandboxState
	// Metadata lists entries that a sandbox must all have.
	Metadata map[string]string
	// Template is the ID or a name of the sandboxes' template.
	Template string
	// Search lists words that must all occur, ignoring case, in the sandbox's ID, template or metadata. Node is the ID or name of its node.
	Search, Node string
	// StartedAfter excludes sandboxes that started earlier.
	StartedAfter time.Time
	OldestFirst  bool
	// Limit is the page size, 1 to MaxPage. 0 means 100.
	Limit int
	// Next is the token from the previous page.
	Next string
}

// Page is one page of sandboxes.
type Page struct {
	Sandboxes []types.Sandbox
	// Next is the token of the next page, or empty on the last.
	Next string
	// Total counts the matches on all pages. Running counts the running ones.
	Total, Running int
}

// List returns a page of sandboxes, ordered by start time. After a server start it waits for the nodes' reports.
func (c *Manager) List(ctx context.Context, q ListQuery) (Page, error) {
	match, err := c.matcher(ctx, q)
	if err != nil {
		return Page{}, err
	}
	q.Limit = cmp.Or(q.Limit, 100)
	if q.Limit < 1 || q.Limit > cluster.MaxPage {
		return Page{}, errdefs.Invalidf("limit %d: must be 1 to %d", q.Limit, cluster.MaxPage)
	}
	first, last := cluster.Bounds()
	from := last
	if q.OldestFirst {
		from = first
		if !q.StartedAfter.IsZero() {
			from.At = q.StartedAfter.UnixNano()
		}
	}
	if q.Next != "" {
		if from, err = cluster.ParseNext(q.Next); err != nil {
			return Page{}, err
		}
	}
	c.cluster.AwaitIndex(ctx)
	var page Page
	c.cluster.Index.ScanOf(match.scope, !q.OldestFirst, from, func(e *cluster.Entry) bool {
		if !match.all(&e.Sandbox) {
			return !match.tooOld(&e.Sandbox, !q.OldestFirst)
		}
		if len(page.Sandboxes) == q.Limit {
			page.Next = cluster.FormatNext(cluster.PositionOf(&page.Sandboxes[q.Limit-1]))
			return false
		}
		page.Sandboxes = append(page.Sandboxes, e.Sandbox)
		return true
	})
	now := time.Now()
	for i := range page.Sandboxes {
		c.UpdateEndAt(&page.Sandboxes[i], now)
	}
	page.Total, page.Running = c.count(match)
	return page, nil
}

// count counts the matches. It scans the index only if the query filters by more than state.
func (c *Manager) count(match matcher) (total, running int) {
	if match.plain() {
		for state, n := range c.cluster.Index.States(match.scope) {
			if match.wants(state) {
				total += n
			}
			if match.wants(state) && state == types.StateRunning {
				running = n
			}
		}
		return total, running
	}
	_, last := cluster.Bounds()
	c.cluster.Index.ScanOf(match.scope, true, last, func(e *cluster.Entry) bool {
		if match.all(&e.Sandbox) {
			total++
			if e.Sandbox.State == types.StateRunning {
				running++
			}
		}
		return !match.tooOld(&e.Sandbox, true)
	})
	return total, running
}

// matcher is a compiled ListQuery.
type matcher struct {
	// scope is the projects that the caller can see.
	scope    types.Scope
	states   []types.SandboxState
	metadata map[string]string
	// template is the name as given, and templateID the template that it resolves to. tag is set if the name has one.
	template, tag string
	templateID    types.TemplateID
	words         []string // in lower case
	node          string
	after         time.Time
}

func (c *Manager) matcher(ctx context.Context, q ListQuery) (matcher, error) {
	for _, s := range q.States {
		if !s.Valid() {
			return matcher{}, errdefs.Invalidf("state %.40q: must be one of creating, running, pausing, paused, resuming, "+
				"stopping, stopped, migrating, lost, failed, deleted", s)
		}
	}
	if len(q.Search) > maxSearch {
		return matcher{}, errdefs.Invalidf("search has %d bytes: the limit is %d", len(q.Search), maxSearch)
	}
	m := matcher{
		scope: types.ScopeOf(ctx), states: q.States, metadata: q.Metadata, after: q.StartedAfter, words: strings.Fields(strings.ToLower(q.Search)), node: q.Node,
	}
	if q.Node != "" && m.scope.SeesHosts() {
		for _, n := range c.cluster.Nodes.List(time.Now()) {
			if strings.EqualFold(n.Name, q.Node) {
				m.node = string(n.ID)
			}
		}
	}
	if q.Template == "" {
		return m, nil
	}
	name, err := templates.ParseRef(q.Template)
	if err != nil {
		return matcher{}, err
	}
	if m.template = name.String(); !imagename.Has(q.Template) && strings.Contains(q.Template, ":") {
		m.tag = name.Tag
	}
	t, _, err := c.templates.Resolve(ctx, q.Template)
	switch {
	case err == nil:
		m.templateID = t.ID
	case !errors.Is(err, errdefs.ErrNotFound): // sandboxes may outlive their template
		return matcher{}, err
	}
	return m, nil
}

// maxSearch is the maximum length of a search, in bytes.
const maxSearch = 200

func (m *matcher) all(b *types.Sandbox) bool { return m.wants(b.State) && m.rest(b) }

func (m *matcher) wants(s types.SandboxState) bool {
	return len(m.states) == 0 || slices.Contains(m.states, s)
}

// rest applies every filter except the state.
func (m *matcher) rest(b *types.Sandbox) bool {
	if !m.scope.Sees(b.Project) || b.StartedAt.Before(m.after) {
		return false
	}
	if m.template != "" && b.TemplateID != m.templateID && !strings.EqualFold(b.TemplateName, m.template) && string(b.TemplateID) != m.template {
		return false
	}
	if _, tag, _ := strings.Cut(b.TemplateName, ":"); m.tag != "" && cmp.Or(tag, types.DefaultTag) != m.tag {
		return false
	}
	for k, v := range m.metadata {
		if have, ok := b.Metadata[k]; !ok || have != v {
			return false
		}
	}
	return (m.node == "" || string(b.NodeID) == m.node) && !slices.ContainsFunc(m.words, func(word string) bool { return !mentions(b, word) })
}

// mentions reports whether a lower-case word occurs in a sandbox's ID, template or metadata.
func mentions(b *types.Sandbox, word string) bool {
	if strings.Contains(string(b.ID), word) || strings.Contains(strings.ToLower(b.TemplateName), word) || strings.Contains(string(b.TemplateID), word) {
		return true
	}
	for k, v := range b.Metadata {
		if strings.Contains(strings.ToLower(k+"="+v), word) { // the form that lists display
			return true
		}
	}
	return false
}

func (m *matcher) plain() bool {
	return len(m.metadata) == 0 && m.template == "" && m.after.IsZero() && len(m.words) == 0 && m.node == ""
}

// tooOld reports whether b and all sandboxes after it started too early.
func (m *matcher) tooOld(b *types.Sandbox, newestFirst bool) bool {
	return newestFirst && b.StartedAt.Before(m.after)
}
