package expiry

import (
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Activity describes the recent use of a sandbox.
type Activity struct {
	// Open counts the requests that are open now, streams included.
	Open int
	// Last is when the last byte was transferred or the last request finished. Zero means never.
	Last time.Time
	// Busy means that the sandbox's processes use the CPU, if that counts as activity.
	Busy bool
	// Complete means that every proxy has reported recently.
	Complete bool
}

// Item is a sandbox whose timeout may have expired.
type Item struct {
	Sandbox  types.Sandbox
	Activity Activity
	// Known means that the node has reported to the current leader. Otherwise the sandbox's state may be stale.
	Known bool
}

// Kind is the action to take on a sandbox.
type Kind string

// The kinds of verdicts.
const (
	// Nothing means that the sandbox cannot expire until it changes.
	Nothing Kind = "nothing"
	// Wait means to check again at Verdict.At.
	Wait  Kind = "wait"
	Kill  Kind = "kill"
	Pause Kind = "pause"
)

// Verdict is the decision for one sandbox.
type Verdict struct {
	ID         types.SandboxID
	Generation int64
	Kind       Kind
	// At is when to check again, for Wait.
	At time.Time
	// Forced means that the action applies even if the sandbox is in use.
	Forced bool
	// Reason explains the decision to users.
	Reason string
}

// Policy configures expiry. A zero field uses its default.
type Policy struct {
	// PauseGrace is how long open requests may delay the pause at a fixed deadline: 5 s by default. A sandbox with an idle timeout is never
	// paused while a request is open.
	PauseGrace time.Duration
	// Recheck is the polling interval for a sandbox that is in use or whose activity is unknown: 1 s by default.
	Recheck time.Duration
}

// WithDefaults returns p with defaults for its zero fields.
func (p Policy) WithDefaults() Policy {
	if p.PauseGrace == 0 {
		p.PauseGrace = types.DefaultPauseGrace
	}
	if p.Recheck == 0 {
		p.Recheck = types.DefaultExpiryRecheck
	}
	return p
}

// Plan returns one verdict per item, in order. It never expires a sandbox early. It pauses a sandbox with unknown activity only if the
// deadline is fixed and the grace period has passed.
func Plan(now time.Time, items []Item, p Policy) []Verdict {
	p = p.WithDefaults()
	out := make([]Verdict, 0, len(items))
	for i := range items {
		out = append(out, p.decide(now, &items[i]))
	}
	return out
}

func (p Policy) decide(now time.Time, it *Item) Verdict {
	s := &it.Sandbox
	v := Verdict{ID: s.ID, Generation: s.Generation}
	if s.State != types.StateRunning || s.EndAt.IsZero() || s.Frozen() {
		v.Kind = Nothing
		return v
	}
	due := End(s, it.Activity)
	switch {
	case now.Before(due):
		v.Kind, v.At, v.Reason = Wait, due, "the timeout has not expired"
	case !it.Known:
		v.Kind, v.At, v.Reason = Wait, now.Add(p.Recheck), "its node has not reported yet"
	case s.IdleTimeout:
		p.idle(now, it, &v)
	case s.AutoPause:
		p.fixedPause(now, it, &v)
	default:
		v.Kind, v.Forced, v.Reason = Kill, true, fixedReason
	}
	return v
}

// idle decides for a sandbox whose idle timeout has expired.
func (p Policy) idle(now time.Time, it *Item, v *Verdict) {
	a := &it.Activity
	switch {
	case a.Open > 0:
		v.Kind, v.At, v.Reason = Wait, now.Add(p.Recheck), "a request is open"
	case a.Busy:
		v.Kind, v.At, v.Reason = Wait, now.Add(p.Recheck), "its processes are using the CPU"
	case !a.Complete:
		v.Kind, v.At, v.Reason = Wait, now.Add(p.Recheck), "not every proxy has reported its activity"
	case it.Sandbox.AutoPause:
		v.Kind, v.Reason = Pause, fmt.Sprintf("idle for %s", it.Sandbox.Timeout)
	default:
		v.Kind, v.Reason = Kill, fmt.Sprintf("idle for %s", it.Sandbox.Timeout)
	}
}

// fixedPause decides for an auto-pause sandbox whose fixed deadline has passed.
func (p Policy) fixedPause(now time.Time, it *Item, v *Verdict) {
	last := it.Sandbox.EndAt.Add(p.PauseGrace)
	if (it.Activity.Open > 0 || !it.Activity.Complete) && now.Before(last) {
		v.Kind, v.At, v.Reason = Wait, earlier(last, now.Add(p.Recheck)), "a request may be open"
		return
	}
	v.Kind, v.Forced, v.Reason = Pause, !now.Before(last), fixedReason
}

// fixedReason is the reason for expiry at a fixed deadline. Nodes use the same text.
const fixedReason = "timeout"

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// End returns when a running sandbox expires: at its deadline or, with an idle timeout, that long after its last use, whichever is later.
// Zero means never.
func End(s *types.Sandbox, a Activity) time.Time {
	return s.EndAfter(a.Last)
}
