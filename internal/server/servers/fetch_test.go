package servers

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// restartingPeers has one server that lacks every file, and one that has "/file" but responds only from back on.
type restartingPeers struct {
	peers
	back time.Time
}

func (p restartingPeers) Call(_ context.Context, address, _, path string, _ io.Reader) (io.ReadCloser, error) {
	switch {
	case address == "old" && time.Now().Before(p.back):
		return nil, errdefs.ErrUnavailable
	case address == "old" && path == "/file":
		return io.NopCloser(strings.NewReader("")), nil
	}
	return nil, errdefs.ErrNotFound
}

func TestFetchWaitsForARestartingServer(t *testing.T) {
	for name, tc := range map[string]struct {
		path       string
		away, took time.Duration
		want       error
	}{
		"restarts":     {"/file", 20 * time.Second, 20 * time.Second, nil},
		"stays away":   {"/file", time.Hour, types.MaxRestart, errdefs.ErrNotFound},
		"missing file": {"/other", 0, 0, errdefs.ErrNotFound},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				_, err := fetchPatiently(t.Context(), restartingPeers{back: began.Add(tc.away)}, []string{"other", "old"}, tc.path)
				if took := time.Since(began); !errors.Is(err, tc.want) || took < tc.took || took > tc.took+heartbeatInterval {
					t.Errorf("%v after %s", err, took)
				}
			})
		})
	}
}
