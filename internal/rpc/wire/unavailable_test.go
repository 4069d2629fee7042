package wire

import (
	"context"
	"errors"
	"testing"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

func TestNodeThatRespondsIsNotUnreachable(t *testing.T) {
	for want, sent := range map[string]error{
		"node aaaaaa: storage is down":             connect.NewWireError(connect.CodeUnavailable, errors.New("storage is down")),
		"node aaaaaa did not respond in time":      connect.NewError(connect.CodeDeadlineExceeded, context.DeadlineExceeded),
		"node aaaaaa is unreachable: link is down": connect.NewError(connect.CodeUnavailable, errors.New("link is down")),
	} {
		if err := FromNode("aaaaaa", sent); !errors.Is(err, errdefs.ErrUnavailable) || err.Error() != want {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}
