package api

import (
	"cmp"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// maxKeyStreams limits the open streams of one key or session. An SDK opens up to 2,000. The server allows four times as many.
	maxKeyStreams = 2048
	// maxGuestStreams limits those of a VM credential or a workshop participant.
	maxGuestStreams = 64
)

// openStreams counts the operations that a caller can keep open. A limit on connections is not enough, because one HTTP/2 connection
// carries many.
type openStreams struct {
	mu        sync.Mutex
	total     int
	byKey     map[string]int
	byProject map[types.Project]int
}

func newOpenStreams() *openStreams {
	return &openStreams{byKey: make(map[string]int), byProject: make(map[types.Project]int)}
}

// reserveStream counts an operation until release is called, if it is a stream. Root has no limit. Errors: ErrExhausted.
func (e *edge) reserveStream(op *operation) (release func(), err error) {
	if !op.streams() || op.key.ID == localKeyID {
		return func() {}, nil
	}
	perKey := cmp.Or(e.server.Cluster.Limits.MaxStreams, maxKeyStreams)
	total := 4 * perKey
	if op.credential != nil || op.caller.Participant != "" {
		perKey = min(perKey, maxGuestStreams)
	}
	key, project := op.key.ID, op.project
	if key == "" { // a volume token or an upload link that belongs to no key
		key = "/" + project.String()
	}
	s := e.streams
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byKey[key] >= perKey {
		return nil, errdefs.Exhaustedf("this caller has reached the limit of %d open reads, uploads and terminals; close one first", perKey)
	}
	if n := s.byProject[project]; !cluster.WithinShare(n, s.total, total) {
		return nil, errdefs.Exhaustedf("project %s has %d open reads, uploads and terminals, which is its share of the server; close one first", project, n)
	}
	s.addLocked(key, project, 1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.addLocked(key, project, -1)
	}, nil
}

func (s *openStreams) addLocked(key string, project types.Project, by int) {
	s.total += by
	if s.byKey[key] += by; s.byKey[key] == 0 {
		delete(s.byKey, key)
	}
	if s.byProject[project] += by; s.byProject[project] == 0 {
		delete(s.byProject, project)
	}
}
