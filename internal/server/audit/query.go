package audit

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// MaxEntries is the maximum number of records that one query returns.
const MaxEntries = 1000

// Query filters records. A zero field matches all.
type Query struct {
	Scope types.Scope
	// Within is set for callers who administer only one project. It hides the identity of callers from outside that project.
	Within bool
	// Since and Until limit the time. Until is exclusive.
	Since, Until time.Time
	// Key is a key's ID or name.
	Key string
	// User is the owner of the key or session, or the name in a sign-in attempt.
	User      string
	Operation string
	// Operations is the set of operations to return, or nil for all.
	Operations map[string]bool
	Outcome    string
	// After selects the first records after this line number, for paging. With 0 the newest records are returned.
	After int64
	// Limit is 1 to MaxEntries; 0 means 100.
	Limit int
}

// Query returns records, the newest last.
func (l *Log) Query(ctx context.Context, q Query) ([]Entry, error) {
	q.Limit = cmp.Or(q.Limit, 100)
	if q.Limit < 1 || q.Limit > MaxEntries {
		return nil, errdefs.Invalidf("limit %d: must be 1 to %d", q.Limit, MaxEntries)
	}
	if q.Outcome != "" && !slices.Contains([]string{OutcomeDone, OutcomeRefused, OutcomeFailed}, q.Outcome) {
		return nil, errdefs.Invalidf("outcome %.40q: must be %s, %s or %s", q.Outcome, OutcomeDone, OutcomeRefused, OutcomeFailed)
	}
	l.Commit(ctx)
	var files []types.AuditFile
	_ = l.do(ctx, func(ctx context.Context) error {
		err := l.write(ctx) // include queued records; Run reports write errors
		files = l.head.Files
		return err
	})
	if q.After > 0 {
		return l.forward(ctx, q, files)
	}
	var out []Entry
	for i := len(files) - 1; i >= 0 && len(out) < q.Limit; i-- {
		if i+1 < len(files) && files[i+1].Since.Before(q.Since) {
			break
		}
		found, err := l.newest(ctx, q, files[i], q.Limit-len(out))
		if err != nil {
			return nil, err
		}
		out = append(found, out...)
	}
	return out, nil
}

// firstWindow is how many bytes at the end of a file are searched first for the newest records. Each further pass multiplies it by
// windowGrowth.
const (
	firstWindow  = 256 << 10
	windowGrowth = 8
)

// newest returns the last matching records of a file.
func (l *Log) newest(ctx context.Context, q Query, f types.AuditFile, limit int) ([]Entry, error) {
	size := int64(0)
	if info, err := os.Stat(l.path(f)); err == nil {
		size = info.Size()
	}
	for window := int64(firstWindow); ; window *= windowGrowth {
		var out []Entry
		from := max(0, size-window)
		err := l.read(ctx, f, from, q, func(e Entry) bool {
			if out = append(out, e); len(out) >= 2*limit {
				out = slices.Delete(out, 0, len(out)-limit)
			}
			return true
		})
		if err != nil || from == 0 || len(out) >= limit {
			return out[max(0, len(out)-limit):], err
		}
	}
}

// forward returns the first records after a line.
func (l *Log) forward(ctx context.Context, q Query, files []types.AuditFile) ([]Entry, error) {
	var out []Entry
	for i, f := range files {
		if i+1 < len(files) && files[i+1].First <= q.After+1 || len(out) >= q.Limit {
			continue
		}
		err := l.read(ctx, f, 0, q, func(e Entry) bool {
			out = append(out, e)
			return len(out) < q.Limit
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// errStop stops reading a file.
var errStop = errors.New("enough")

// read calls do for each matching record from an offset on, until do returns false. It skips damaged lines.
func (l *Log) read(ctx context.Context, f types.AuditFile, from int64, q Query, do func(Entry) bool) error {
	parts := q.parts()
	err := eachLine(ctx, l.path(f), from, func(text []byte, ended bool) error {
		for _, part := range parts {
			if !bytes.Contains(text, part) {
				return nil
			}
		}
		if number, ok := numberOf(text); !ok || !ended || number <= q.After {
			return nil
		}
		var e Entry
		if err := json.Unmarshal(text, &e); err != nil {
			return nil //nolint:nilerr // Verify reports it
		}
		if q.Within && e.KeyProject != e.Project {
			e.Key, e.KeyName, e.User, e.Client = "", "", "", ""
		}
		if q.matches(&e) && !do(e) {
			return errStop
		}
		return nil
	})
	if err != nil && !errors.Is(err, errStop) {
		return fmt.Errorf("read the audit log: %w", err)
	}
	return nil
}

// signIn is the operation whose caller is identified by the name in the request.
const signIn = "POST /v1/sessions"

// parts returns byte strings that every matching line contains, so that most lines need not be decoded.
func (q *Query) parts() [][]byte {
	var out [][]byte
	for _, text := range []string{q.Key, q.User} {
		if text != "" {
			quoted, _ := json.Marshal(text) // a string always encodes
			out = append(out, appendVisible(nil, quoted))
		}
	}
	return out
}

func (q *Query) matches(e *Entry) bool {
	switch {
	case !q.Scope.Sees(e.Project),
		!q.Since.IsZero() && e.Time.Before(q.Since),
		!q.Until.IsZero() && !e.Time.Before(q.Until),
		q.Key != "" && q.Key != e.Key && q.Key != e.KeyName && q.Key != e.User,
		q.User != "" && q.User != e.User && (e.Operation != signIn || q.User != e.On),
		q.Operation != "" && !strings.EqualFold(q.Operation, e.Operation),
		q.Operations != nil && !q.Operations[e.Operation],
		q.Outcome != "" && q.Outcome != e.Outcome():
		return false
	}
	return true
}
