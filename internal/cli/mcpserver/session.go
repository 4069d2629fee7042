package mcpserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/modelcontextprotocol/go-sdk/mcp"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

const lifecycleTimeout = 5 * time.Minute

// session tracks what one client owns.
type session struct {
	cn       *clientconn.Conn
	cfg      Config
	server   *mcp.Server
	stopping <-chan struct{}

	mu        sync.Mutex
	sandboxes []string // oldest first
	snapshots []string
}

// lock starts a lifecycle operation. The client cannot cancel it, because the session would lose track of the result.
func (s *session) lock(ctx context.Context) (_ context.Context, unlock func()) {
	s.mu.Lock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lifecycleTimeout)
	return ctx, func() {
		cancel()
		s.mu.Unlock()
	}
}

var errEnded = errors.New("the sandbox has ended, and its files are lost")

// get returns one of the session's sandboxes, and drops it if it has ended. It requires mu.
func (s *session) get(ctx context.Context, id string) (client.Sandbox, error) {
	if id == "" && len(s.sandboxes) > 0 {
		id = s.sandboxes[0]
	}
	if !slices.Contains(s.sandboxes, id) {
		return client.Sandbox{}, fmt.Errorf("this session has no sandbox %q; see list_sandboxes", id)
	}
	box, err := s.cn.API.GetSandbox(ctx, id)
	if client.IsNotFound(err) {
		s.drop(id)
		return box, errEnded
	}
	return box, err
}

func (s *session) drop(id string) {
	s.sandboxes = slices.DeleteFunc(s.sandboxes, func(other string) bool { return other == id })
}

// running is like get, but resumes a paused sandbox and creates the first one.
func (s *session) running(ctx context.Context, id string) (client.Sandbox, error) {
	if id == "" && len(s.sandboxes) == 0 {
		return s.create(ctx, s.cfg.Sandbox.Template)
	}
	box, err := s.get(ctx, id)
	if err != nil || box.State != "paused" {
		return box, err
	}
	return s.cn.API.ResumeSandbox(ctx, box.ID, client.ResumeSandboxRequest{TimeoutSeconds: s.cfg.Sandbox.TimeoutSeconds})
}

// live returns the sandboxes that have not ended. It requires mu.
func (s *session) live(ctx context.Context) (all []client.Sandbox, err error) {
	for _, id := range slices.Clone(s.sandboxes) {
		if box, err := s.get(ctx, id); err == nil {
			all = append(all, box)
		} else if !errors.Is(err, errEnded) {
			return nil, err
		}
	}
	return all, nil
}

func (s *session) checkLimit(ctx context.Context) error {
	all, err := s.live(ctx)
	if len(all) >= s.cfg.MaxSandboxes {
		return fmt.Errorf("this session has reached its limit of %d sandboxes; kill one first", s.cfg.MaxSandboxes)
	}
	return err
}

func (s *session) create(ctx context.Context, template string) (client.Sandbox, error) {
	if err := s.checkLimit(ctx); err != nil {
		return client.Sandbox{}, err
	}
	req := s.cfg.Sandbox
	req.Template, req.IdleTimeout, req.Metadata = template, true, map[string]string{"created-by": "mcp"}
	box, err := s.cn.API.CreateSandbox(ctx, req)
	if err == nil {
		s.sandboxes = append(s.sandboxes, box.ID)
	}
	return box, err
}

func (s *session) open(ctx context.Context, id string) (*clientconn.Guest, error) {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	box, err := s.running(ctx, id)
	if err != nil {
		return nil, err
	}
	return s.cn.Open(ctx, box, "")
}

func (s *session) close(ctx context.Context) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	var errs []error
	for _, id := range s.sandboxes {
		errs = append(errs, s.cn.API.KillSandbox(ctx, id))
	}
	for _, id := range s.snapshots {
		errs = append(errs, s.cn.API.DeleteSnapshot(ctx, id))
	}
	return errors.Join(slices.DeleteFunc(errs, client.IsNotFound)...)
}

type createInput struct {
	SnapshotID string `json:"snapshot_id,omitempty" jsonschema:"start from this result of snapshot_sandbox"`
}

func (s *session) createSandbox(ctx context.Context, in createInput, out *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	if in.SnapshotID != "" && !slices.Contains(s.snapshots, in.SnapshotID) {
		return fmt.Errorf("this session has no snapshot %q", in.SnapshotID)
	}
	box, err := s.create(ctx, cmp.Or(in.SnapshotID, s.cfg.Sandbox.Template))
	out.printf("%s", box.ID)
	return err
}

func (s *session) listSandboxes(ctx context.Context, _ struct{}, out *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	all, err := s.live(ctx)
	for _, box := range all {
		out.printf("%s %s\n", box.ID, box.State)
	}
	return err
}

func (s *session) killSandbox(ctx context.Context, in Target, _ *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	box, err := s.get(ctx, in.SandboxID)
	if err != nil {
		return err
	}
	if err := s.cn.API.KillSandbox(ctx, box.ID); err != nil {
		return err
	}
	s.drop(box.ID)
	return nil
}

func (s *session) pauseSandbox(ctx context.Context, in Target, _ *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	box, err := s.get(ctx, in.SandboxID)
	if err == nil {
		_, err = s.cn.API.PauseSandbox(ctx, box.ID, "memory")
	}
	return err
}

func (s *session) forkSandbox(ctx context.Context, in Target, out *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	box, err := s.running(ctx, in.SandboxID)
	if err = cmp.Or(err, s.checkLimit(ctx)); err != nil {
		return err
	}
	forks, err := s.cn.API.ForkSandbox(ctx, box.ID, client.ForkSandboxRequest{TimeoutSeconds: s.cfg.Sandbox.TimeoutSeconds})
	for _, f := range forks {
		if f.Sandbox != nil {
			s.sandboxes = append(s.sandboxes, f.Sandbox.ID)
			out.printf("%s", f.Sandbox.ID)
		}
	}
	return errors.Join(append(client.ForkErrors(forks), err)...)
}

func (s *session) snapshotSandbox(ctx context.Context, in Target, out *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	if len(s.snapshots) >= s.cfg.MaxSnapshots {
		return fmt.Errorf("this session has reached its limit of %d snapshots; delete one first", s.cfg.MaxSnapshots)
	}
	box, err := s.running(ctx, in.SandboxID)
	if err != nil {
		return err
	}
	snapshot, err := s.cn.API.CreateSnapshot(ctx, box.ID, client.CreateSnapshotRequest{})
	if err == nil {
		s.snapshots = append(s.snapshots, snapshot.ID)
		out.printf("%s", snapshot.ID)
	}
	return err
}

type snapshotInput struct {
	SnapshotID string `json:"snapshot_id" jsonschema:"a result of snapshot_sandbox"`
}

func (s *session) deleteSnapshot(ctx context.Context, in snapshotInput, _ *result) error {
	ctx, unlock := s.lock(ctx)
	defer unlock()
	i := slices.Index(s.snapshots, in.SnapshotID)
	if i < 0 {
		return fmt.Errorf("this session has no snapshot %q", in.SnapshotID)
	}
	if err := s.cn.API.DeleteSnapshot(ctx, in.SnapshotID); err != nil && !client.IsNotFound(err) {
		return err
	}
	s.snapshots = slices.Delete(s.snapshots, i, i+1)
	return nil
}
