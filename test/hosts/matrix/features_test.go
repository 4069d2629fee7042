package matrix_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	exclusiveVolume = "exclusive volume"
	sharedLock      = "shared volume with a lock"
	inMemory        = "mapped memory"
	attached        = "command with an attached client"
)

// features returns new columns, each with its own state. They are checked in this order; the last one pauses the sandbox.
func features() []feature {
	return []feature{fromImageName(), mappedMemory(), manyFiles(), withVolume(), withLock(), withHostDir(), withLateMount(), withRemovedMount(), inNetwork(), outboundRules(), injectedHeaders(), closedPorts(), tokens(), quota(), attachedCommand(), sshConnection(), idleTimeout()}
}

// mappedMemory pauses and resumes the sandbox once, so that its memory is in the files of a deleted checkpoint.
func mappedMemory() feature {
	return feature{
		name: inMemory,
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			s.want(t, "fill", "pages", "")
			_, err := s.api.PauseSandbox(t.Context(), s.ID, "")
			if err == nil {
				_, err = s.api.ResumeSandbox(t.Context(), s.ID, client.ResumeSandboxRequest{TimeoutSeconds: int64(s.request.Timeout)})
			}
			if err != nil {
				t.Fatal(err)
			}
		},
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			if e != deleted {
				result.want(t, "filled", "pages", "true")
			}
		},
	}
}

func manyFiles() feature {
	const files = "2000" // TestMillionFiles has the real size
	return feature{
		name:  "many files",
		setup: func(t *testing.T, s *subject) { t.Helper(); s.want(t, "create", files, "") },
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			if e != deleted {
				result.want(t, "count", "/var/many", files)
			} else if status, _ := result.call(t, "count", "/var/many"); status != http.StatusBadGateway {
				t.Errorf("status %d from a deleted sandbox", status)
			}
		},
	}
}

func withVolume() feature {
	var second createRequest
	stillMounted := func(t *testing.T, s *subject) {
		t.Helper()
		if _, err := s.create(t, second); err == nil || !strings.Contains(err.Error(), s.ID) {
			t.Errorf("second mount: %v; want an error that names the sandbox", err)
		}
	}
	return feature{
		name: exclusiveVolume,
		request: func(t *testing.T, s *subject) {
			t.Helper()
			second = s.mount(t, "/data", false)
		},
		setup:  func(t *testing.T, s *subject) { t.Helper(); s.want(t, "write", "/data/notes", "") },
		paused: stillMounted,
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == deleted {
				result = s.start(t, second)
			} else {
				stillMounted(t, s)
			}
			result.want(t, "read", "/data/notes", "kept")
		},
	}
}

func withLock() feature {
	var second createRequest
	var rival *subject
	return feature{
		name: sharedLock,
		request: func(t *testing.T, s *subject) {
			t.Helper()
			second = s.mount(t, "/shared", true)
		},
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			s.want(t, "lock", "/shared/lock", "locked")
			rival = s.start(t, second)
		},
		paused: func(t *testing.T, _ *subject) { t.Helper(); rival.want(t, "lock", "/shared/lock", "busy") },
		check: func(t *testing.T, _, _ *subject, e effect) {
			t.Helper()
			if e == deleted {
				rival.eventually(t, "lock", "/shared/lock", "locked")
			} else {
				rival.want(t, "lock", "/shared/lock", "busy")
			}
		},
	}
}

// inNetwork gives the sandbox a name, and a waiting connection from a peer on its own node and on another.
func inNetwork() feature {
	var peers []*subject
	return feature{
		name: "network name with open connections",
		request: func(t *testing.T, s *subject) {
			t.Helper()
			s.request.Metadata = map[string]string{types.KeyNetwork: network, types.KeyName: s.name}
		},
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			peers = []*subject{s.start(t, peerRequest()), s.remotePeer}
			for _, peer := range peers {
				peer.eventually(t, "connect", s.name+":8000", "open")
			}
		},
		check: func(t *testing.T, s, _ *subject, e effect) {
			t.Helper()
			for _, peer := range peers {
				if e == restored || e == deleted {
					peer.eventually(t, "connection", "", "closed")
				} else {
					peer.want(t, "connection", "", "open")
				}
				if e != deleted {
					peer.eventually(t, "resolve", s.name, "["+s.get(t).NetworkAddress+"]")
					peer.want(t, "connect", s.name+":8000", "open")
				}
			}
		},
	}
}

func closedPorts() feature {
	return feature{
		name:    "closed ports",
		request: func(_ *testing.T, s *subject) { s.request.Network.AllowPublicTraffic = new(false) },
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			checkToken(t, s, result, e, guardedRoute{"8000", "/ok", trafficHeader, http.StatusForbidden, func(s *subject) string { return s.TrafficToken }})
		},
	}
}

func tokens() feature {
	return feature{
		name: "tokens",
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			checkToken(t, s, result, e, guardedRoute{"49983", "/envs", "X-Access-Token", http.StatusUnauthorized, func(s *subject) string { return s.AccessToken }})
		},
	}
}

// guardedRoute is a route into a sandbox that needs a token.
type guardedRoute struct {
	port, path, header string
	denied             int
	token              func(*subject) string
}

// checkToken checks that a sandbox's own token opens the route, and neither a missing token nor that of its source.
func checkToken(t *testing.T, s, result *subject, e effect, r guardedRoute) {
	t.Helper()
	want := map[string]int{r.token(result): http.StatusOK, "": r.denied}
	switch e { //nolint:exhaustive // the others change nothing
	case copied:
		want[r.token(s)] = r.denied
	case deleted:
		want = map[string]int{r.token(s): http.StatusBadGateway}
	}
	for token, status := range want {
		if got, body := result.send(t, r.port, r.path, http.Header{r.header: {token}}); got != status {
			t.Errorf("with the token %.8q: %d %s; want %d", token, got, body, status)
		}
	}
}

// quota checks that the project's usage equals its running sandboxes, and that a quota of that number rejects a create.
func quota() feature {
	return feature{
		name: "quota",
		check: func(t *testing.T, s, _ *subject, _ effect) {
			t.Helper()
			running, err := s.api.CountSandboxes(t.Context(), client.ListSandboxesOptions{})
			if err != nil {
				t.Fatal(err)
			}
			defer s.setQuota(t, 0)
			s.setQuota(t, int64(running))
			if _, err := s.create(t, baseRequest()); err == nil || !strings.Contains(err.Error(), "quota") {
				t.Errorf("a create with %d of %d sandboxes: %v", running, running, err)
			}
			s.cluster.Wait("the usage to be exact", func(ctx context.Context) bool {
				p, err := s.cluster.Client().GetProject(ctx, project)
				return err == nil && p.Use != nil && p.Use.Sandboxes == int64(running)
			})
		},
	}
}

// attachedCommand starts a command that waits. Its client must get the output or an error, and the command must survive.
func attachedCommand() feature {
	const script = `exec 3<>/dev/tcp/127.0.0.1/8000; printf 'GET /wait HTTP/1.0\r\n\r\n' >&3; cat <&3 >/tmp/response; printf kept >/tmp/done; echo finished`
	type exit struct {
		output string
		code   int
	}
	exited := make(chan exit, 1)
	return feature{
		name: attached,
		setup: func(t *testing.T, s *subject) {
			t.Helper()
			go func() {
				output, code := s.cluster.Server.CLI(t.Context(), "--project", project, "sandbox", "exec", s.ID, script)
				exited <- exit{output, code}
			}()
			s.eventually(t, "waiting", "", "1")
		},
		check: func(t *testing.T, s, result *subject, e effect) {
			t.Helper()
			if e == copied || e == unchanged {
				s.want(t, "release", "", "")
			}
			if e != deleted && e != unchanged {
				result.want(t, "release", "", "")
				result.eventually(t, "read", "/tmp/done", "kept")
			}
			switch got := <-exited; {
			case s.streamsEnd && (got.output != "" || got.code == 0):
				t.Errorf("the client got %+v; want an error", got)
			case !s.streamsEnd && got != exit{"finished\n", 0}:
				t.Errorf("the client got %+v; want the command's output", got)
			}
		},
	}
}

func idleTimeout() feature {
	return feature{
		name:    "idle timeout",
		request: func(_ *testing.T, s *subject) { s.request.IdleTimeout = true },
		check: func(t *testing.T, _, result *subject, e effect) {
			t.Helper()
			_, err := result.api.SetSandboxTimeout(t.Context(), result.ID, client.SetTimeoutRequest{TimeoutSeconds: 1})
			if (err != nil) != (e == deleted) {
				t.Fatalf("set the timeout: %v", err)
			}
			if e != deleted {
				result.await(t, "the idle timeout", func(b *client.Sandbox) bool { return b.State == "paused" && strings.HasPrefix(b.Reason, "idle for 1s") })
			}
		},
	}
}
