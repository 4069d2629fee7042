package guest

import (
	"context"
	"maps"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
)

// settings contains the values from /init. It is immutable once published.
type settings struct {
	token   string
	env     map[string]string
	user    string
	workdir string
	// ownHome means that workdir is only the default user's home, and does not apply to E2B's SDKs.
	ownHome bool
}

// workdirFor returns the default directory of a call, or "" for the home of its user. Cloister's clients of all releases use connect-go
// and set no keepalive interval. An SDK for Go differs by the latter.
func (s *settings) workdirFor(ctx context.Context) string {
	if s.ownHome && (!strings.HasPrefix(rpcHeader(ctx, "User-Agent"), "connect-go/") || rpcHeader(ctx, keepaliveHeader) != "") {
		return ""
	}
	return s.workdir
}

// asDocker reports whether the sandbox's image was built in the mode docker.
func (s *settings) asDocker() bool { return s.env["CLOISTER_IMAGE_MODE"] == "docker" }

// anchor makes a relative path absolute if it starts at the working directory: in Docker's mode, or at the server's request. Otherwise
// resolvePath starts it at the user's home.
func (s *settings) anchor(path string) string {
	inWorkdir := s.asDocker() || s.env["CLOISTER_PATHS"] == "workdir"
	if !inWorkdir || path == "" || path[0] == '/' || path[0] == '~' || s.workdir == "" {
		return path
	}
	return s.workdir + "/" + path
}

// settingsStore stores the current settings. Reads take no lock, and writes are serialized.
type settingsStore struct {
	mu      sync.Mutex
	current atomic.Pointer[settings]
}

func newSettingsStore(user string, machine vmidentity.Identity) *settingsStore {
	env := map[string]string{"E2B_SANDBOX": "true"}
	if machine.ID != "" {
		env[sandboxIDVariable] = machine.ID
	}
	b := &settingsStore{}
	b.current.Store(&settings{user: user, token: machine.Token, env: env})
	return b
}

func (b *settingsStore) get() *settings { return b.current.Load() }

// update applies change to a copy of the settings and publishes it, unless change fails.
func (b *settingsStore) update(change func(*settings) error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	next := *b.current.Load()
	next.env = maps.Clone(next.env)
	if err := change(&next); err != nil {
		return err
	}
	b.current.Store(&next)
	return nil
}
