package filter

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"testing"
)

// refusing is a transport that fails before it reads the request's body.
type refusing struct{ body io.Reader }

func (t *refusing) RoundTrip(r *http.Request) (*http.Response, error) {
	t.body = r.Body
	return nil, errors.Join(io.ErrUnexpectedEOF, r.Body.Close())
}

type watchedBody struct{ used bool }

func (b *watchedBody) Read([]byte) (int, error) { b.used = true; return 0, io.EOF }
func (b *watchedBody) Close() error             { b.used = true; return nil }

// Closing a server's request body waits for the client, which may itself be waiting for the response.
func TestForwardLeavesTheUploadToTheServer(t *testing.T) {
	body, transport := &watchedBody{}, &refusing{}
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/", body)
	forward(httptest.NewRecorder(), r, &httputil.ReverseProxy{Transport: transport, Rewrite: func(*httputil.ProxyRequest) {}})
	if _, err := transport.body.Read(nil); err == nil || body.used {
		t.Errorf("the body was closed, or read after the request: %v", err)
	}
}
