package failover

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dials := 0
		m := messenger{dial: func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			dials++
			go func() {
				defer func() { _ = far.Close() }()
				_ = receiveMessages(far, func(message []byte) error {
					switch string(message) {
					case "rejected":
						return errors.New("the queue is full")
					case "late":
						<-time.After(2 * time.Second)
					}
					return nil
				})
			}()
			return near, nil
		}}
		defer m.closeIdle()
		for _, step := range []struct {
			message string
			ok      bool
			dials   int
		}{
			{"first", true, 1},
			{"second", true, 1},
			{"late", false, 1},
			{"rejected", false, 2}, // the late acknowledgment must not count for it
			{strings.Repeat("x", maxMessage+1), false, 3},
			{"last", true, 4},
		} {
			if err := m.send(t.Context(), "a", []byte(step.message), time.Now().Add(time.Second)); (err == nil) != step.ok || dials != step.dials {
				t.Errorf("%.10s: %v after %d dials", step.message, err, dials)
			}
			<-time.After(time.Minute)
		}
	})
}

func FuzzReceiveMessages(f *testing.F) {
	f.Add([]byte("\x00\x00\x00\x02ab\x00\x00\x00\x05abc"))
	f.Fuzz(func(t *testing.T, input []byte) {
		var acks bytes.Buffer
		messages, size := 0, 0
		_ = receiveMessages(struct {
			io.Reader
			io.Writer
		}{bytes.NewReader(input), &acks}, func(message []byte) error {
			messages, size = messages+1, size+4+len(message)
			return nil
		})
		if acks.Len() != messages || size > len(input) {
			t.Errorf("%d acknowledgments for %d messages of %d bytes", acks.Len(), messages, size)
		}
	})
}
