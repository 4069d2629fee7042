package httpio

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/url"
	"os"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// MaxBody limits request bodies, in bytes. MaxBuildBody is the limit for builds, which contain scripts.
const (
	MaxBody      = 1 << 20
	MaxBuildBody = 16 << 20
)

// bodyTimeout is the time allowed for sending a body, per MaxBody bytes of its size limit.
const bodyTimeout = 30 * time.Second

// readBody reads a body with a size limit and a timeout.
func readBody(w http.ResponseWriter, r *http.Request, limit int64) ([]byte, error) {
	conn, timeout := http.NewResponseController(w), time.Duration(limit/MaxBody)*bodyTimeout
	_ = conn.SetReadDeadline(time.Now().Add(timeout)) // a writer without deadlines does not block
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, limit))
	if tooLarge, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, fmt.Errorf("%w: the limit is %s", errTooLarge, types.FormatBytes(tooLarge.Limit))
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, fmt.Errorf("%w: received %d bytes in %v", errTooSlow, len(body), timeout)
	}
	if err != nil {
		return nil, errdefs.Invalidf("the body could not be read: %v", err)
	}
	_ = conn.SetReadDeadline(time.Time{}) // as above
	return body, nil
}

// Read decodes a JSON body into v. Unknown fields are ignored, because newer clients send them.
func Read(w http.ResponseWriter, r *http.Request, v any) error { return readRequired(w, r, v, MaxBody) }

// ReadBuild is Read with the limit MaxBuildBody.
func ReadBuild(w http.ResponseWriter, r *http.Request, v any) error {
	return readRequired(w, r, v, MaxBuildBody)
}

func readRequired(w http.ResponseWriter, r *http.Request, v any, limit int64) error {
	found, err := readJSON(w, r, v, limit)
	if err == nil && !found {
		return errdefs.Invalidf("the body is empty: expected a JSON object")
	}
	return err
}

// ReadOptional is Read for an optional body. It reports whether there was one.
func ReadOptional(w http.ResponseWriter, r *http.Request, v any) (bool, error) {
	return readJSON(w, r, v, MaxBody)
}

func readJSON(w http.ResponseWriter, r *http.Request, v any, limit int64) (bool, error) {
	body, err := readBody(w, r, limit)
	if err != nil {
		return false, err
	}
	body = bytes.TrimSpace(body)
	if len(body) == 0 {
		return false, nil
	}
	if body[0] != '{' {
		return false, errdefs.Invalidf("the body starts with %.20q: expected a JSON object", body)
	}
	if err := json.Unmarshal(body, v); err != nil {
		return false, decodeError(err)
	}
	return true, nil
}

// decodeError converts a JSON decoding error to a message without Go type names.
func decodeError(err error) error {
	if wrongType, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
		return errdefs.Invalidf("field %q is a %s: expected %s", wrongType.Field, wrongType.Value, typeName(wrongType.Type))
	}
	if syntax, ok := errors.AsType[*json.SyntaxError](err); ok {
		return errdefs.Invalidf("the body is not JSON, at byte %d: %v", syntax.Offset, err)
	}
	if field, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok {
		return errdefs.Invalidf("unknown field %.80s", field)
	}
	return errdefs.Invalidf("the body is not JSON: %v", err)
}

//nolint:exhaustive // the rest do not appear in bodies
func typeName(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Int, reflect.Int32, reflect.Int64:
		return "a whole number"
	case reflect.Float64:
		return "a number"
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Slice, reflect.Array:
		return "a list"
	}
	return "an object"
}

// JSON writes a JSON response with Content-Length, so that it is never chunked.
func JSON(w http.ResponseWriter, status int, v any) error {
	body, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	return Bytes(w, status, "application/json", append(body, '\n'))
}

// Bytes writes a response that is already encoded.
func Bytes(w http.ResponseWriter, status int, contentType string, body []byte) error {
	h := w.Header()
	h.Set("Content-Type", contentType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_, _ = w.Write(body) // fails only if the client has disconnected
	return nil
}

// Empty writes 204.
func Empty(w http.ResponseWriter) error {
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// Query parses a request's query. Unlike URL.Query, it returns ErrInvalid for a malformed one.
func Query(r *http.Request) (url.Values, error) {
	q, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return nil, errdefs.Invalidf("query %.80q: %v", r.URL.RawQuery, err)
	}
	return q, nil
}

// Int returns an integer query parameter, or byDefault if it is absent.
func Int(q url.Values, name string, least, most, byDefault int64) (int64, error) {
	text := q.Get(name)
	if text == "" {
		return byDefault, nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < least || n > most {
		return 0, errdefs.Invalidf("%s %.40q: must be a whole number from %d to %d", name, text, least, most)
	}
	return n, nil
}

// Bool returns a boolean query parameter, or false if it is absent.
func Bool(q url.Values, name string) (bool, error) {
	switch text := q.Get(name); text {
	case "", "false", "False": // Python capitalizes them
		return false, nil
	case "true", "True":
		return true, nil
	default:
		return false, errdefs.Invalidf("%s %.40q: must be true or false", name, text)
	}
}

// LastSecond is the end of the year 9999, the latest time that RFC 3339 can represent.
const LastSecond = 253_402_300_799

// UnixTime returns a query parameter that counts units since the Unix epoch, or the zero time if it is absent.
func UnixTime(q url.Values, name string, unit time.Duration) (time.Time, error) {
	perSecond := int64(time.Second / unit)
	n, err := Int(q, name, 0, LastSecond*perSecond, -1)
	if err != nil || n < 0 {
		return time.Time{}, err
	}
	return time.Unix(n/perSecond, n%perSecond*int64(unit)).UTC(), nil
}

// Time returns an RFC 3339 query parameter, or the zero time if it is absent. It clamps other times to the range of UnixNano.
func Time(q url.Values, name string) (time.Time, error) {
	text := q.Get(name)
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.RFC3339Nano, text)
	if err != nil {
		return time.Time{}, errdefs.Invalidf("%s %.40q: must be a time such as 2025-01-31T12:00:00Z", name, text)
	}
	if !t.IsZero() {
		epoch := time.Unix(0, 0)
		t = epoch.Add(t.Sub(epoch)) // Sub saturates
	}
	return t.UTC(), nil
}

// Seconds converts seconds to a duration and rejects values that could overflow. The caller checks the valid range.
func Seconds(name string, n int64) (time.Duration, error) {
	if n > math.MaxInt32 || n < math.MinInt32 {
		return 0, errdefs.Invalidf("%s %d: must be at most %d seconds", name, n, math.MaxInt32)
	}
	return time.Duration(n) * time.Second, nil
}
