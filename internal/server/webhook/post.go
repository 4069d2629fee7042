package webhook

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/safedial"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/envproxy"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// Delivery is the result of sending an event.
type Delivery struct {
	// ID is the same for every attempt of the event.
	ID        string          `json:"id"`
	Type      string          `json:"type"`
	SandboxID types.SandboxID `json:"sandbox_id,omitempty"`
	// State is Delivered, Waiting for a retry, or Failed.
	State string `json:"state"`
	// At is the time of the last attempt, Tries the number of attempts, and Took the duration of the last one.
	At    time.Time     `json:"at"`
	Tries int           `json:"tries"`
	Took  time.Duration `json:"took"`
	// NextAt is the time of the next attempt, and TriesLeft the number of remaining attempts, or 0 for no limit. Both apply only to
	// Waiting.
	NextAt    time.Time `json:"next_at,omitzero"`
	TriesLeft int       `json:"tries_left,omitempty"`
	// Status is the HTTP status, or 0 without a response. Answer is the start of the response body, or the error.
	Status int    `json:"status,omitempty"`
	Answer string `json:"answer,omitempty"`

	// attempt has the details that only webhooks in E2B's format record.
	attempt Attempt
}

// The states of a Delivery.
const (
	Delivered = "delivered"
	Waiting   = "waiting"
	Failed    = "failed"
)

// refused reports whether the receiver rejected the event, as opposed to being temporarily unavailable.
func (d Delivery) refused() bool {
	switch d.Status {
	case http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests:
		return false
	}
	return d.Status >= http.StatusMultipleChoices && d.Status < http.StatusInternalServerError
}

const (
	requestTimeout = 10 * time.Second
	// maxResponse is how much of a response body is stored, in bytes.
	maxResponse = 300
	// secretPrefix is the prefix that Standard Webhooks libraries expect on a secret.
	secretPrefix = "whsec_"
)

// newClient returns an HTTP client that enforces rules, if they are not nil. It does not follow redirects, which count as rejections.
func newClient(rules *safedial.Rules) *http.Client {
	t := &http.Transport{Proxy: envproxy.For, MaxIdleConnsPerHost: 1, IdleConnTimeout: time.Minute, TLSHandshakeTimeout: requestTimeout, ForceAttemptHTTP2: true}
	t.HTTP2 = &http.HTTP2Config{SendPingTimeout: requestTimeout} // without pings, retries would reuse a silent connection
	if rules != nil {
		rules.Guard(t, requestTimeout)
	}
	return &http.Client{Transport: t, Timeout: requestTimeout, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// Payload converts an event to the form that webhooks and the API use.
func Payload(e cluster.Event) client.Event {
	return client.Event{
		ID: e.ID, Time: e.Time, Type: e.Type, NodeID: string(e.NodeID), SandboxID: string(e.SandboxID), Project: e.Project.String(), Message: e.Message,
		Fields: e.Fields, Metadata: e.Metadata,
	}
}

// testType is the type of a test event. No real event has it.
const testType = "test"

// Test sends one event of the type "test", even if the webhook is disabled. Errors: ErrNotFound.
func (hs *Manager) Test(ctx context.Context, id string) (Delivery, error) {
	s, err := hs.find(ctx, id)
	if err != nil {
		return Delivery{}, err
	}
	h := s.hook()
	d := hs.post(ctx, &h, cluster.Event{Time: time.Now().UTC(), Type: testType, Project: h.Project, Message: "this is a test"})
	if d.Tries = 1; d.State == Waiting {
		d.State = Failed
	}
	s.addDelivery(d)
	s.flush(ctx, 0)
	return d, nil
}

// post sends an event once.
func (hs *Manager) post(ctx context.Context, h *Hook, e cluster.Event) Delivery {
	d := Delivery{ID: eventPrefix + strconv.FormatInt(e.ID, 10), Type: e.Type, SandboxID: e.SandboxID, State: Waiting, At: time.Now().UTC()}
	if e.ID == 0 {
		d.ID = "test" + strings.ToLower(rand.Text()[:12])
	}
	body, header, err := hs.encode(ctx, h, e, &d)
	if err != nil {
		d.Answer = err.Error()
		return d
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, h.URL, bytes.NewReader(body))
	if err != nil {
		d.Answer = err.Error()
		return d
	}
	req.Header = header
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("User-Agent", "cloister")
	by := hs.guarded
	if h.Anywhere {
		by = hs.open
	}
	resp, err := by.Do(req)
	d.Took = time.Since(d.At)
	if err != nil {
		d.attempt.ErrorClass = errorClass(err)
		if in, ok := errors.AsType[*url.Error](err); ok {
			err = in.Err
		}
		d.Answer = sanitize(err.Error())
		return d
	}
	defer func() { _ = resp.Body.Close() }() // only read
	text, _ := io.ReadAll(io.LimitReader(resp.Body, maxResponse))
	d.Status, d.Answer = resp.StatusCode, sanitize(string(text))
	if resp.StatusCode >= http.StatusOK && resp.StatusCode < http.StatusMultipleChoices {
		d.State = Delivered
	}
	return d
}

// encode returns the body of a delivery, and the headers that identify and sign it.
func (hs *Manager) encode(ctx context.Context, h *Hook, e cluster.Event, d *Delivery) ([]byte, http.Header, error) {
	if h.E2B {
		return hs.encodeE2B(ctx, h, e, d)
	}
	body, err := json.Marshal(Payload(e))
	stamp := strconv.FormatInt(d.At.Unix(), 10)
	return body, http.Header{"Webhook-Id": {d.ID}, "Webhook-Timestamp": {stamp}, "Webhook-Signature": {sign(h.Secret, d.ID, stamp, body)}}, err
}

// sign returns the signature in the format of standardwebhooks.com.
func sign(secret, id, stamp string, body []byte) string {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, secretPrefix))
	if err != nil {
		return "" // newSecret always produces valid base64
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(id + "." + stamp + "."))
	mac.Write(body)
	return "v1," + base64.StdEncoding.EncodeToString(mac.Sum(nil))
}

// sanitize truncates untrusted text and replaces its control characters with spaces.
func sanitize(text string) string {
	text = strings.ToValidUTF8(text[:min(len(text), maxResponse)], "")
	return strings.TrimSpace(strings.Map(func(r rune) rune {
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text))
}
