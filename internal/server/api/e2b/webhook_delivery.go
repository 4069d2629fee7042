package e2b

import (
	"cmp"
	"context"
	"encoding/json"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/webhook"
)

// The values of an attempt's status.
const (
	attemptSuccess = "success"
	attemptFailed  = "failed"
)

type deliveredEventWire struct {
	EventID   string `json:"eventId"`
	EventType string `json:"eventType"`
	SandboxID string `json:"sandboxId"`
}

type deliveryWire struct {
	deliveredEventWire
	Attempts []attemptWire `json:"attempts"`
}

type attemptWire struct {
	deliveredEventWire
	ID             string    `json:"id"`
	TeamID         string    `json:"teamId"`
	WebhookID      string    `json:"webhookId"`
	Status         string    `json:"status"`
	Timestamp      time.Time `json:"timestamp"`
	DurationMs     int64     `json:"durationMs"`
	RequestURL     string    `json:"requestUrl"`
	RequestHeaders string    `json:"requestHeaders"`
	RequestBody    string    `json:"requestBody"`
	ResponseStatus *int      `json:"responseHttpStatusCode"`
	ResponseBody   *string   `json:"responseBody"`
	ErrorClass     *string   `json:"errorClass"`
	ErrorMessage   *string   `json:"errorMessage"`
}

func attemptStatus(a *webhook.Attempt) string {
	if a.ErrorClass == "" {
		return attemptSuccess
	}
	return attemptFailed
}

func (h *webhookHandler) attemptToWire(ctx context.Context, hook *webhook.Hook, a *webhook.Attempt) (attemptWire, error) {
	header, body, err := h.webhooks.Request(ctx, hook, a)
	flat := make(map[string]string)
	for name := range header {
		flat[name] = header.Get(name)
	}
	headers, encodeErr := json.Marshal(flat)
	out := attemptWire{
		deliveredEventWire: deliveredEventWire{EventID: a.EventID, EventType: a.Type, SandboxID: string(a.SandboxID)},
		ID:                 a.ID, TeamID: hook.Project.String(), WebhookID: hook.ID, Status: attemptStatus(a), Timestamp: stamp(a.At), DurationMs: a.Took.Milliseconds(),
		RequestURL: a.URL, RequestHeaders: string(headers), RequestBody: string(body),
	}
	if a.ErrorClass != "" {
		out.ErrorClass = &a.ErrorClass
	}
	if a.Status == 0 {
		out.ErrorMessage = &a.Answer
	} else {
		out.ResponseStatus, out.ResponseBody = &a.Status, &a.Answer
	}
	return out, cmp.Or(err, encodeErr)
}

// deliveryQuery selects attempts. Pages are ordered by event, so that a retry does not move an event to another page.
type deliveryQuery struct {
	start, end      time.Time
	statuses, kinds []string
	oldest          bool
	// cursor is the last event of the previous page, or -1.
	limit, cursor int64
}

func readDeliveryQuery(r *http.Request) (deliveryQuery, error) {
	const defaultEvents = 25
	values, err := httpio.Query(r)
	start, startErr := httpio.Time(values, "start")
	end, endErr := httpio.Time(values, "end")
	oldest, orderErr := httpio.Bool(values, "orderAsc")
	limit, limitErr := httpio.Int(values, "limit", 1, maxEvents, defaultEvents)
	cursor, cursorErr := httpio.Int(values, "cursor", 0, math.MaxInt64, -1)
	q := deliveryQuery{start, end, commaList(values["deliveryStatus"]), commaList(values["eventType"]), oldest, limit, cursor}
	_, kindsErr := webhook.LifecycleTypes(q.kinds)
	for _, status := range q.statuses {
		if status != attemptSuccess && status != attemptFailed {
			return q, errdefs.Invalidf("deliveryStatus %.40q: must be %s or %s", status, attemptSuccess, attemptFailed)
		}
	}
	return q, cmp.Or(err, startErr, endErr, orderErr, limitErr, cursorErr, kindsErr)
}

// apply filters and sorts attempts in place.
func (q *deliveryQuery) apply(all []webhook.Attempt) []webhook.Attempt {
	direction := -1
	if q.oldest {
		direction = 1
	}
	excludes := func(list []string, value string) bool { return len(list) > 0 && !slices.Contains(list, value) }
	all = slices.DeleteFunc(all, func(a webhook.Attempt) bool {
		return a.At.Before(q.start) || !q.end.IsZero() && !a.At.Before(q.end) || excludes(q.statuses, attemptStatus(&a)) || excludes(q.kinds, a.Type) ||
			q.cursor >= 0 && cmp.Compare(a.Event, q.cursor) != direction
	})
	slices.SortFunc(all, func(a, b webhook.Attempt) int {
		return direction * cmp.Or(cmp.Compare(a.Event, b.Event), a.At.Compare(b.At))
	})
	return all
}

func (h *webhookHandler) deliveries(w http.ResponseWriter, r *http.Request) error {
	found, err := h.find(r)
	q, queryErr := readDeliveryQuery(r)
	if err := cmp.Or(err, queryErr); err != nil {
		return err
	}
	var next *string
	page, attempts := []deliveryWire{}, q.apply(found.Attempts)
	for i := range attempts {
		a, err := h.attemptToWire(r.Context(), &found.Hook, &attempts[i])
		if err != nil {
			return err
		}
		if i == 0 || attempts[i].Event != attempts[i-1].Event {
			if len(page) == int(q.limit) {
				next = new(strconv.FormatInt(attempts[i-1].Event, 10))
				break
			}
			page = append(page, deliveryWire{deliveredEventWire: a.deliveredEventWire})
		}
		last := &page[len(page)-1]
		last.Attempts = append(last.Attempts, a)
	}
	return httpio.JSON(w, http.StatusOK, map[string]any{"data": page, "nextCursor": next})
}
