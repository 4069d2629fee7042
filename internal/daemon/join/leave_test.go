package join

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// TestRetryUnavailable covers a leave request that is sent just as the link closes.
func TestRetryUnavailable(t *testing.T) {
	ended := errdefs.Unavailablef("no link to a server: the connection ended")
	refused := errdefs.Unavailablef("no link to a server: remote error: tls: bad certificate")
	for name, test := range map[string]struct {
		answers []error // the last one repeats
		want    error
		took    time.Duration
	}{
		"a member":                      {[]error{nil}, nil, 0},
		"link reconnects":               {[]error{ended, ended, nil}, nil, 2 * retryInterval},
		"already removed":               {[]error{ended, refused}, refused, retryInterval},
		"node has sandboxes":            {[]error{errdefs.ErrConflict}, errdefs.ErrConflict, 0},
		"no response until the timeout": {[]error{ended}, ended, time.Second + retryInterval},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, asked := time.Now(), 0
				err := retryUnavailable(t.Context(), time.Second, func() error {
					asked++
					return test.answers[min(asked, len(test.answers))-1]
				})
				if !errors.Is(err, test.want) || time.Since(began) != test.took {
					t.Errorf("got %v after %s; want %v after %s", err, time.Since(began), test.want, test.took)
				}
			})
		})
	}
}

func TestLostResponseIsRetried(t *testing.T) {
	if err := KindOf(connect.NewError(connect.CodeUnknown, io.ErrUnexpectedEOF)); !errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("a truncated response: %v; want ErrUnavailable", err)
	}
	if err := KindOf(connect.NewWireError(connect.CodeUnknown, io.ErrUnexpectedEOF)); errors.Is(err, errdefs.ErrUnavailable) {
		t.Errorf("an error response: %v; want no retry", err)
	}
}
