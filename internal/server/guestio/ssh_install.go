package guestio

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/keylock"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// ReadBinary returns the content of a program that runs in sandboxes.
type ReadBinary func(context.Context) ([]byte, error)

// sshServer copies the SSH server into sandboxes and starts it. It uses only requests that every released guest agent supports.
type sshServer struct {
	read ReadBinary
	// loading guards binary, which is read on first use.
	loading keylock.Set[struct{}]
	binary  *sshBinary
	// installing makes the concurrent first connections to a sandbox share one copy.
	installing keylock.Set[types.SandboxID]
}

type sshBinary struct {
	content []byte
	// path is where sandboxes store this version. Only root can write there.
	path string
}

func (s *sshServer) load(ctx context.Context) (*sshBinary, error) {
	if s.read == nil {
		return nil, errNoDialer()
	}
	release, err := s.loading.Acquire(ctx, struct{}{})
	if err != nil {
		return nil, err
	}
	defer release()
	if s.binary == nil {
		content, err := s.read(ctx)
		if err != nil {
			return nil, err
		}
		s.binary = &sshBinary{content, fmt.Sprintf("/run/cloister-sshd-%.6x", sha256.Sum256(content))}
	}
	return s.binary, nil
}

// start runs the SSH server in a guest, and installs it first if necessary.
func (s *sshServer) start(ctx context.Context, g *Guest) (announcement, error) {
	b, err := s.load(ctx)
	if err != nil {
		return announcement{}, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(sshTimeout, cancel).Stop()
	if at, err := g.runSSHServer(ctx, b.path); !errors.Is(err, errNotInstalled) {
		return at, err
	}
	release, err := s.installing.Acquire(ctx, g.id)
	if err != nil {
		return announcement{}, g.wrapError(err)
	}
	defer release()
	if at, err := g.runSSHServer(ctx, b.path); !errors.Is(err, errNotInstalled) {
		return at, err
	}
	if g.installProgram(ctx, b.path, b.content) == nil {
		if at, err := g.runSSHServer(ctx, b.path); !errors.Is(err, errNotInstalled) {
			return at, err
		}
	}
	// The disk is full, or /run does not allow programs. Every user can write to /dev/shm, so the name is random and used once.
	path := "/dev/shm/cloister-sshd-" + rand.Text()
	defer g.discard(ctx, path)
	if err := g.writeProgram(ctx, path, b.content); err != nil {
		return announcement{}, errdefs.Conflictf("copy the SSH server into sandbox %s: %v", g.id, err)
	}
	return g.runSSHServer(ctx, path)
}

// installProgram replaces a program atomically.
func (g *Guest) installProgram(ctx context.Context, path string, content []byte) error {
	partial := path + "." + rand.Text()
	err := g.writeProgram(ctx, partial, content)
	if err == nil {
		_, err = g.files.Move(ctx, &filesystem.MoveRequest{Source: partial, Destination: path})
	}
	if err != nil {
		g.discard(ctx, partial)
	}
	return err
}

// writeProgram writes an executable file that root owns. It sends an archive, because the image may have no chmod.
func (g *Guest) writeProgram(ctx context.Context, path string, content []byte) error {
	const name, block = "program", 512
	var header bytes.Buffer
	if err := tar.NewWriter(&header).WriteHeader(&tar.Header{Name: name, Mode: 0o755, Size: int64(len(content)), ModTime: time.Now()}); err != nil {
		return err
	}
	end := make([]byte, 3*block-len(content)%block) // the padding, and at least two empty blocks
	archive := io.MultiReader(&header, bytes.NewReader(content), bytes.NewReader(end))
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, agentURL+"/copy?"+url.Values{"src": {name}, "dest": {path}, "owner": {"0:0"}}.Encode(), archive)
	if err != nil {
		return err
	}
	resp, err := g.send(r)
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// discard deletes a temporary file if it exists, even after ctx is canceled.
func (g *Guest) discard(ctx context.Context, path string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	_, _ = g.files.Remove(ctx, &filesystem.RemoveRequest{Path: path})
}
