package resume

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
)

// scripted responds to a first attempt with a body, and rejects all others.
type scripted struct{ body io.Reader }

func (s scripted) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.HasPrefix(r.URL.Path, Prefix) {
		return &http.Response{StatusCode: http.StatusGone, Body: http.NoBody}, nil
	}
	return &http.Response{StatusCode: http.StatusOK, Header: r.Header.Clone(), Body: io.NopCloser(s.body)}, nil
}

func readStream(ctx context.Context, body io.Reader) ([]byte, error) {
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://sandbox"+Service+"Start", strings.NewReader("x"))
	r.Header.Set("Content-Type", "application/connect+proto")
	res, err := (&Transport{Next: scripted{body}}).RoundTrip(r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = res.Body.Close() }()
	return io.ReadAll(res.Body)
}

// FuzzStream checks that the result does not depend on how a guest splits its response.
func FuzzStream(f *testing.F) {
	f.Add(slices.Concat(Mark(1, false), []byte{0, 0, 0, 0, 1, 'a'}, []byte{endFlag, 0, 0, 0, 2, '{', '}'}))
	f.Add(slices.Concat(Mark(1<<40, false), []byte{0, 0, 0, 0, 0}, Mark(-1, false), Mark(2, false)))
	f.Add(slices.Concat([]byte{0, 255, 255, 255, 255}, make([]byte, maxBuffer)))
	f.Fuzz(func(t *testing.T, body []byte) {
		synctest.Test(t, func(t *testing.T) {
			whole, err := readStream(t.Context(), bytes.NewReader(body))
			split, splitErr := readStream(t.Context(), iotest.OneByteReader(bytes.NewReader(body)))
			if !bytes.Equal(whole, split) || (err == nil) != (splitErr == nil) || len(whole) > len(body) {
				t.Errorf("at once: %q, %v; by byte: %q, %v", whole, err, split, splitErr)
			}
		})
	})
}
