package audit

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"golang.org/x/time/rate"
)

const (
	// callerShares is how many days one caller needs to fill the log with separate entries.
	callerShares = 8
	// lineBytes is about the size of a line without its variable texts.
	lineBytes = 400
)

// floods summarizes the requests of callers that have exceeded their daily share of the log. The queue's lock guards it.
type floods struct {
	// dailyBytes is that share. Zero means no limit.
	dailyBytes int
	budgets    map[string]*rate.Limiter
	summaries  map[floodKey]Record
}

// floodKey identifies the requests that share a summary. Successes have one per operation, so that a flood hides no other kind of change.
type floodKey struct{ caller, outcome, operation string }

// absorb reports whether it has added a record to a summary.
func (f *floods) absorb(r Record) bool {
	caller := "user " + r.User // a user can create any number of keys
	if r.User == "" {
		caller = cmp.Or(r.Key, "tokens of "+r.Project.String())
	}
	if f.dailyBytes == 0 || r.Key == "local" || f.budgetOf(caller).AllowN(r.Time, sizeOf(&r)) {
		return false
	}
	key := floodKey{caller: caller, outcome: r.Outcome()}
	if key.outcome == OutcomeDone {
		key.operation = r.Operation
	}
	r.Times = f.summaries[key].Times + 1
	f.summaries[key] = r
	return true
}

func sizeOf(r *Record) int {
	return lineBytes + min(len(r.On), maxText) + min(len(r.Reason), maxText) + min(len(r.Made), maxMade)
}

func (f *floods) budgetOf(caller string) *rate.Limiter {
	if f.budgets == nil {
		f.budgets, f.summaries = make(map[string]*rate.Limiter), make(map[floodKey]Record)
	}
	if f.budgets[caller] == nil {
		f.budgets[caller] = rate.NewLimiter(rate.Limit(float64(f.dailyBytes)/(24*time.Hour).Seconds()), f.dailyBytes)
	}
	return f.budgets[caller]
}

// take returns and resets the summaries, oldest first. Each is the last of its requests, with their number.
func (f *floods) take(now time.Time) []Record {
	all := slices.SortedFunc(maps.Values(f.summaries), func(a, b Record) int { return a.Time.Compare(b.Time) })
	clear(f.summaries)
	maps.DeleteFunc(f.budgets, func(_ string, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(f.dailyBytes) })
	return all
}
