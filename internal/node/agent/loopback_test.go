package agent

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// stubLoopback makes the guest agents respond to loopback requests with a fixed text. Other requests are unaffected.
func stubLoopback(m *testHost, text string) (asked chan *http.Request) {
	asked = make(chan *http.Request, 1)
	m.loopback = func(c net.Conn, r *http.Request) {
		select {
		case asked <- r:
		default:
		}
		_, _ = io.WriteString(c, text)
		_, _ = io.Copy(c, c)
	}
	return asked
}

func TestDialGuestOnLoopback(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		asked := stubLoopback(m, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nhello")
		c, err := n.DialGuest(t.Context(), id, 1)
		if err != nil {
			t.Fatal(err)
		}
		r := <-asked
		if got := r.URL.String(); got != "/loopback?port=1" {
			t.Errorf("the agent got a request for %s", got)
		}
		if got, want := r.Header.Get("X-Access-Token"), m.inits[id].AccessToken; got != want {
			t.Errorf("with token %q, want %q", got, want)
		}
		go func() { _, _ = io.WriteString(c, " again") }()
		got := make([]byte, len("hello again"))
		if _, err := io.ReadFull(c, got); err != nil || string(got) != "hello again" {
			t.Errorf("read %q, %v", got, err)
		}
		if err := n.kill(id); err != nil {
			t.Fatal(err)
		}
		if _, err := bufio.NewReader(c).ReadByte(); err == nil {
			t.Error("the connection stayed open after the kill")
		}
	})
}

// TestDialGuestOnLoopbackRefused checks that the original error is returned if the guest agent fails or misbehaves.
func TestDialGuestOnLoopbackRefused(t *testing.T) {
	for name, text := range map[string]string{
		"no listener":  "HTTP/1.1 502 Bad Gateway\r\nContent-Length: 0\r\n\r\n",
		"an old agent": "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n",
		"endless":      "HTTP/1.1 101 " + strings.Repeat("x", 4<<10),
		"silent":       "",
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(m *testHost) {
				t := m.t
				n := m.boot()
				id := n.create()
				stubLoopback(m, text)
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				_, err := n.DialGuest(ctx, id, 1)
				if !errors.Is(err, errdefs.ErrUnavailable) || !errors.Is(err, syscall.ECONNREFUSED) {
					t.Errorf("got %v, want ECONNREFUSED", err)
				}
				if err := n.kill(id); err != nil {
					t.Fatal(err)
				}
			})
		})
	}
}

// TestDialGuestWaitsForPort checks that a port may open within a second after the request, as with E2B's proxy.
func TestDialGuestWaitsForPort(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		opensAt := time.Now().Add(2 * time.Second)
		m.loopback = func(c net.Conn, _ *http.Request) {
			if !time.Now().Before(opensAt) {
				_, _ = io.WriteString(c, "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
			}
		}
		if _, err := n.DialGuest(t.Context(), id, 1); !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("a port that opens after two seconds: %v", err)
		}
		opensAt = time.Now().Add(900 * time.Millisecond)
		c, err := n.DialGuest(t.Context(), id, 1)
		if err != nil {
			t.Fatalf("a port that opens after 0.9 seconds: %v", err)
		}
		m.check(c.Close())
	})
}

func TestDialGuestDuringSave(t *testing.T) {
	bubble(t, func(m *testHost) {
		t := m.t
		n := m.boot()
		id := n.create()
		setStopped := func(stopped bool) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.stopped = stopped
		}
		dial := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			c, err := n.DialGuest(ctx, id, 8000)
			if err == nil {
				err = c.Close()
			}
			return err
		}
		m.host.OnSave(func(types.SandboxID, engine.SaveSpec) error {
			setStopped(true)
			if err := dial(); !errors.Is(err, errdefs.ErrSaving) || !errors.Is(err, errdefs.ErrConflict) {
				t.Errorf("while the guest is stopped: %v, want ErrSaving", err)
			}
			setStopped(false)
			if err := dial(); err != nil {
				t.Errorf("while the checkpoint is flushed: %v", err)
			}
			return nil
		})
		_, err := n.save(id, "snap", kindMemory)
		m.check(err)
		setStopped(true)
		if err := dial(); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errdefs.ErrSaving) {
			t.Errorf("after the save: %v, want a timeout", err)
		}
		setStopped(false)
	})
}
