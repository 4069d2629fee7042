package webhook

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// StatsPeriod is how long the hourly totals are retained.
const StatsPeriod = 7 * 24 * time.Hour

// Attempt is one request of a webhook in E2B's format. The IDs, Type and ErrorClass have E2B's spelling.
type Attempt struct {
	ID string `json:"id"`
	// Event is the event's ID in the history, or 0 for a test.
	Event     int64           `json:"event"`
	EventID   string          `json:"event_id"`
	Type      string          `json:"type"`
	SandboxID types.SandboxID `json:"sandbox_id,omitempty"`
	URL       string          `json:"url"`
	At        time.Time       `json:"at"`
	Took      time.Duration   `json:"took"`
	// Status and Answer are those of the Delivery. ErrorClass is empty after a success.
	Status     int    `json:"status,omitempty"`
	Answer     string `json:"answer,omitempty"`
	ErrorClass string `json:"error_class,omitempty"`
}

// Totals summarizes attempts and their durations.
type Totals struct {
	Count  int64         `json:"count"`
	Failed int64         `json:"failed,omitempty"`
	Min    time.Duration `json:"min"`
	Max    time.Duration `json:"max"`
	Sum    time.Duration `json:"sum"`
}

// Add adds totals of at least one attempt.
func (t *Totals) Add(o Totals) {
	if t.Count == 0 {
		t.Min = o.Min
	}
	*t = Totals{Count: t.Count + o.Count, Failed: t.Failed + o.Failed, Min: min(t.Min, o.Min), Max: max(t.Max, o.Max), Sum: t.Sum + o.Sum}
}

// Hour has the totals of the attempts that started in one hour.
type Hour struct {
	Totals
	Start time.Time `json:"start"`
}

// errorClass classifies a request that got no response.
func errorClass(err error) string {
	switch {
	case errors.As(err, new(*net.DNSError)):
		return "dns_error"
	case os.IsTimeout(err):
		return "timeout"
	}
	return "transport_error"
}

// addAttempt records the latest attempt of a delivery.
func (r *record) addAttempt(d Delivery) {
	a, one := d.attempt, Totals{Count: 1, Failed: 1, Min: d.Took, Max: d.Took, Sum: d.Took}
	a.Type, a.SandboxID, a.At, a.Took, a.Status, a.Answer = lifecycleName(d.Type), d.SandboxID, d.At, d.Took, d.Status, d.Answer
	switch {
	case d.State == Delivered:
		one.Failed = 0
	case d.Status != 0:
		a.ErrorClass = "http_error"
	default:
		a.ErrorClass = cmp.Or(a.ErrorClass, "request_error")
	}
	r.Attempts = append(r.Attempts[max(0, len(r.Attempts)+1-maxDeliveries):], a)

	start := d.At.Truncate(time.Hour)
	r.Hours = slices.DeleteFunc(r.Hours, func(h Hour) bool { return start.Sub(h.Start) > StatsPeriod })
	i, found := slices.BinarySearchFunc(r.Hours, start, func(h Hour, t time.Time) int { return h.Start.Compare(t) })
	if !found {
		r.Hours = slices.Insert(r.Hours, i, Hour{Start: start})
	}
	r.Hours[i].Add(one)
}

// Request rebuilds the request of an attempt from the history, without its signature. The body is empty if the event is not retained.
// Errors: ErrNotFound for the webhook.
func (hs *Manager) Request(ctx context.Context, h *Hook, a *Attempt) (http.Header, []byte, error) {
	header := e2bHeader(h.ID, a.ID, "[REDACTED]")
	s, err := hs.find(ctx, h.ID)
	if err != nil || a.Event == 0 {
		return header, nil, err
	}
	e, err := s.event(ctx, h, a.Event)
	if errors.Is(err, errdefs.ErrNotFound) {
		return header, nil, nil
	}
	if err != nil {
		return nil, nil, err
	}
	body, err := hs.e2bBody(ctx, e)
	return header, body, err
}
