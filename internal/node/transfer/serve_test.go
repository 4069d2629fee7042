package transfer

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// FuzzHead reads an arbitrary response header.
func FuzzHead(f *testing.F) {
	f.Add("\x00\x00\x00\x02{}rest")
	f.Add("\xff\xff\xff\xff")
	f.Fuzz(func(t *testing.T, raw string) {
		const most = 64
		head, err := readHead(strings.NewReader(raw), most)
		if err == nil && (len(head) > most || !strings.HasPrefix(raw[4:], string(head))) {
			t.Errorf("head %q", head)
		}
	})
}

func TestClosedRequestIsNoWarning(t *testing.T) {
	var log strings.Builder
	defer func() {
		if recover() == nil || log.Len() > 0 {
			t.Errorf("want an aborted response and no warning; the log has %q", &log)
		}
	}()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := httptest.NewRequestWithContext(ctx, http.MethodGet, "/checkpoints/a", http.NoBody)
	New(Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}).writeError(&stallWriter{begun: true}, r, ctx.Err())
}
