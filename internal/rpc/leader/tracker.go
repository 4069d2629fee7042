// Package leader tracks, on a node or proxy, which server leads the cluster.
//
// A Tracker stores the highest term that the member has seen, and rejects servers with a lower one. A deposed leader can therefore command
// only members that the new leader has not reached. Watch learns of a new term from any server, so that the member does not wait for the
// timeout of a dead link. Tracker.mu is held while the state file is written, and never during a callback.
package leader

import (
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// State is what a server announces, and what a member stores.
type State struct {
	Term types.Term `json:"term"`
	// Leader is the HOST:PORT of the term's leader. It is empty if it is unknown.
	Leader string `json:"leader,omitempty"`
	// Servers are the HOST:PORT of all servers. It is empty if the cluster has always had a single server.
	Servers []string `json:"servers,omitempty"`
}

func (s State) equal(o State) bool {
	return s.Term == o.Term && s.Leader == o.Leader && slices.Equal(s.Servers, o.Servers)
}

// Tracker is a member's view of the leader. It is safe for concurrent use.
type Tracker struct {
	path string
	log  *slog.Logger

	mu    sync.Mutex
	state State
	// stored means that the file was written or read, so that a missing file was deleted on purpose.
	stored   bool
	changed  chan struct{}
	onChange []func(leaderKnown bool)
	// watched has the servers whose watch is connected.
	watched map[string]bool
}

// Open returns a Tracker whose state is stored at path. Deleting the file makes it accept any term again.
func Open(path string, log *slog.Logger) *Tracker {
	t := &Tracker{path: path, log: log, changed: make(chan struct{}), watched: make(map[string]bool)}
	text, err := os.ReadFile(path) //nolint:gosec // in the operator's data directory
	if err == nil {
		err = json.Unmarshal(text, &t.state)
	}
	if t.stored = err == nil; err != nil && !errors.Is(err, os.ErrNotExist) {
		log.Warn("cannot read the last term; this host accepts any server until it has seen a leader", slog.String("file", path), slog.Any("err", err))
	}
	return t
}

// OnChange registers a function that is called after the term has risen or the leader's address has changed. It may call Identify.
func (t *Tracker) OnChange(f func(leaderKnown bool)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.onChange = append(t.onChange, f)
}

// State returns the current state.
func (t *Tracker) State() State {
	s, _ := t.watch()
	return s
}

// watch returns the state, and a channel that is closed when it changes.
func (t *Tracker) watch() (State, <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.state, t.changed
}

// Addresses returns the servers, starting with the leader if it is known.
func (t *Tracker) Addresses() []string {
	s := t.State()
	if s.Leader == "" {
		return s.Servers
	}
	return append([]string{s.Leader}, slices.DeleteFunc(slices.Clone(s.Servers), func(at string) bool { return at == s.Leader })...)
}

// Identify returns the member at the other end of a connection, and records its term if it is a server. Errors: ErrDenied without a
// certificate, ErrUnavailable for a server whose term has ended.
func (t *Tracker) Identify(conn tls.ConnectionState) (types.Member, error) {
	m, err := auth.MemberOf(conn)
	if err != nil || m.Role != types.RoleServer {
		return m, err
	}
	term := auth.TermOf(conn)
	highest := t.update(term, func(s *State) {
		if s.Term == term {
			return
		}
		if t.wasDeleted() { // otherwise a recovered server is among them
			s.Servers = nil
		}
		s.Term, s.Leader = term, ""
	})
	switch {
	case highest == term:
		return m, nil
	case highest.Era != term.Era:
		return m, errdefs.Unavailablef("%s has the state from before the cluster was restored; to use it anyway, run `cloister join` with its address on this host", m)
	}
	return m, errdefs.Unavailablef("%s is no longer the leader: its term is %s, and this host has seen %s", m, term, highest)
}

// Observe records a server's announcement, unless its term has ended.
func (t *Tracker) Observe(announced State) {
	t.update(announced.Term, func(s *State) { *s = announced })
}

// update applies change unless term is lower than the highest one, and returns the highest term.
func (t *Tracker) update(term types.Term, change func(*State)) types.Term {
	t.mu.Lock()
	before := t.state
	if term.Compare(before.Term) < 0 && !t.wasDeleted() {
		t.mu.Unlock()
		return before.Term
	}
	change(&t.state)
	after, notify := t.state, t.onChange
	if !after.equal(before) {
		t.save()
		close(t.changed)
		t.changed = make(chan struct{})
	}
	t.mu.Unlock()
	if after.Term != before.Term || after.Leader != before.Leader {
		for _, f := range notify {
			f(after.Leader != "")
		}
	}
	return after.Term
}

// wasDeleted requires mu.
func (t *Tracker) wasDeleted() bool {
	_, err := os.Stat(t.path)
	return t.stored && errors.Is(err, os.ErrNotExist)
}

// save requires mu. After a failure, the term is still enforced until the member restarts.
func (t *Tracker) save() {
	text, err := json.Marshal(t.state)
	if err == nil {
		err = durable.Write(t.path, append(text, '\n'), 0o600)
	}
	if t.stored = err == nil; err != nil {
		t.log.Warn("cannot store the leader's term", slog.Any("err", fmt.Errorf("write %s: %w", t.path, err)))
	}
}
