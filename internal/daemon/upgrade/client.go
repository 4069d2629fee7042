package upgrade

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// statusTimeout limits a request for a Status.
const statusTimeout = 30 * time.Second

// request names the binary of a job.
type request struct {
	ID, Version, Digest string
	Timeout             time.Duration
}

func (r request) query() url.Values {
	return url.Values{"id": {r.ID}, "version": {r.Version}, "digest": {r.Digest}, "timeout": {r.Timeout.String()}}
}

func parseRequest(q url.Values) (request, error) {
	r := request{ID: q.Get("id"), Version: q.Get("version"), Digest: q.Get("digest")}
	r.Timeout, _ = time.ParseDuration(q.Get("timeout")) // 0 after an error
	if r.ID == "" || r.Version == "" || r.Digest == "" || r.Timeout <= 0 {
		return r, errdefs.Invalidf("id, version, digest and a positive timeout are required")
	}
	return r, nil
}

// endpoint is a client for an Agent or a Relay.
type endpoint struct {
	client *http.Client
	path   string
}

// local returns a client for a path on the Unix socket of a data directory.
func local(dataDir, path string) endpoint {
	return endpoint{path: path, client: &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "unix", datadir.SocketPath(dataDir))
		},
	}}}
}

func localAgent(dataDir string) endpoint { return local(dataDir, Path) }

func (e endpoint) status(ctx context.Context) (st Status, err error) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	err = e.call(ctx, http.MethodGet, nil, nil, &st)
	return st, err
}

// call sends a request and decodes the response. Errors: ErrUnsupported if the daemon lacks the path, ErrUnavailable without a response,
// and ErrConflict if the daemon rejects the request.
func (e endpoint) call(ctx context.Context, method string, q url.Values, body io.Reader, out any) error {
	req, err := http.NewRequestWithContext(ctx, method, "http://cloister"+e.path+"?"+q.Encode(), body) //nolint:gosec // the client's dialer determines the destination
	if err != nil {
		return err
	}
	resp, err := e.client.Do(req) //nolint:gosec // likewise
	if failed, is := errors.AsType[*url.Error](err); is {
		return errdefs.Unavailablef("%v", failed.Err)
	}
	defer func() { _ = resp.Body.Close() }() // only read
	if resp.StatusCode == http.StatusOK {
		if err := json.NewDecoder(io.LimitReader(resp.Body, 16<<20)).Decode(out); err != nil {
			return errdefs.Unavailablef("read the response: %v", err)
		}
		return nil
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 4096)) // a partial reason is still useful
	reason := strings.TrimSpace(string(text))
	switch resp.StatusCode {
	case http.StatusNotFound, http.StatusNotImplemented:
		return fmt.Errorf("%w: %s", errdefs.ErrUnsupported, reason)
	case http.StatusServiceUnavailable, http.StatusGatewayTimeout:
		return errdefs.Unavailablef("%s", reason)
	}
	return errdefs.Conflictf("%s", reason)
}
