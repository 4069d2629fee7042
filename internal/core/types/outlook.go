package types

import "fmt"

// Outlook is what becomes of a sandbox if no client acts. The API and the proxy derive their responses from it.
type Outlook int

// The outlooks. Only a final one lets a client hear that the sandbox was not found.
const (
	// OutlookRunning includes a frozen sandbox.
	OutlookRunning Outlook = iota
	// OutlookChanging means that an operation that a client or the timeout began is in progress. Calls wait for its result.
	OutlookChanging
	// OutlookInterrupted means that the sandbox runs again once its maintenance is over. Calls wait, and then get 503.
	OutlookInterrupted
	// OutlookUnreachable means that its node is down, or that it awaits its recovery. Calls get 503.
	OutlookUnreachable
	// OutlookPaused is final until a client resumes the sandbox.
	OutlookPaused
	// OutlookEnded is final.
	OutlookEnded
)

// Outlook returns the sandbox's outlook. That of an unknown state is OutlookUnreachable.
func (r *Route) Outlook() Outlook {
	switch r.State {
	case StateRunning:
		return OutlookRunning
	case StateCreating, StatePausing, StateResuming, StateMigrating:
		if r.Interrupted || r.Cause.Temporary() {
			return OutlookInterrupted
		}
		return OutlookChanging
	case StatePaused:
		if r.Interrupted || r.Cause == CauseMove || r.Cause == CauseRestart { // a node of 0.4 does not mark these
			return OutlookInterrupted
		}
		return OutlookPaused
	case StateLost, StateFailed:
		if r.Interrupted || r.Cause == CauseNodeDown {
			return OutlookUnreachable
		}
		return OutlookEnded
	case StateStopping, StateStopped, StateDeleted:
		return OutlookEnded
	}
	return OutlookUnreachable
}

// Outlook is Route.Outlook.
func (b *Sandbox) Outlook() Outlook {
	r := b.Route()
	return r.Outlook()
}

// Condition describes the state of a sandbox that does not run, such as "paused (cause: shutdown)".
func (r *Route) Condition() string {
	if r.Cause == "" {
		return string(r.State)
	}
	return fmt.Sprintf("%s (cause: %s)", r.State, r.Cause)
}
