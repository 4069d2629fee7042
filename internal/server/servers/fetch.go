package servers

import (
	"context"
	"errors"
	"io"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
)

// findHolder returns the address of a server that has a file, or "". It asks all concurrently, so that a dead one causes no delay.
// certain is false if one has not responded.
func findHolder(ctx context.Context, via peers, servers []string, path string) (address string, certain bool) {
	ctx, stop := context.WithTimeout(ctx, heartbeatTimeout)
	defer stop()
	type response struct {
		from string
		err  error
	}
	responses := make(chan response, len(servers))
	for _, at := range servers {
		go func() { // returns when ctx is canceled
			body, err := via.Call(ctx, at, http.MethodHead, path, nil)
			if err == nil {
				err = body.Close()
			}
			responses <- response{at, err}
		}()
	}
	certain = true
	for range servers {
		r := <-responses
		if r.err == nil {
			return r.from, true
		}
		certain = certain && errors.Is(r.err, errdefs.ErrNotFound)
	}
	return "", certain
}

// fetchPatiently requests a file that only one server has. That is the previous leader, which may be restarting. Errors: ErrNotFound.
func fetchPatiently(ctx context.Context, via peers, servers []string, path string) (io.ReadCloser, error) {
	for end := time.Now().Add(types.MaxRestart); ; {
		at, certain := findHolder(ctx, via, servers, path)
		if at != "" {
			if body, err := via.Call(ctx, at, http.MethodGet, path, nil); err == nil {
				return body, nil
			}
		} else if certain {
			return nil, errdefs.NotFoundf("no server has the file")
		}
		if time.Now().After(end) || !retry.Wait(ctx, heartbeatInterval) {
			return nil, errdefs.NotFoundf("no reachable server has the file")
		}
	}
}
