package vms

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// Disk returns the disk of a stopped VM, for an export or a new image. Errors: ErrNotFound, ErrConflict if the VM is on.
func (vs *Manager) Disk(ctx context.Context, ref string) (*vmimages.Disk, error) {
	v, err := vs.findNotMoving(ctx, ref)
	if err == nil {
		err = vs.requireOff(&v)
	}
	if err != nil {
		return nil, err
	}
	return &vmimages.Disk{
		VM:              v,
		Open:            func(ctx context.Context) (io.ReadCloser, error) { return vs.openDisk(ctx, &v, "") },
		OpenGeneralized: func(ctx context.Context) (io.ReadCloser, error) { return vs.openDisk(ctx, &v, "?image") },
	}, nil
}

// requireOff rejects a VM that is known to be on. Its node makes the final check.
func (vs *Manager) requireOff(v *types.VM) error {
	if s := vs.withStatus(*v).Status.State; !s.Off() && s != types.VMUnknown {
		return errdefs.Conflictf("VM %s is %s; run `cloister vm stop %s` first", v.Name, s, v.Name)
	}
	return nil
}

// openDisk allows one export of a VM at a time, because each leaves a copy on the node that no quota counts. Others wait.
func (vs *Manager) openDisk(ctx context.Context, v *types.VM, query string) (io.ReadCloser, error) {
	release, err := vs.exports.Acquire(ctx, v.ID)
	if err != nil {
		return nil, errdefs.Unavailablef("timed out waiting for another export of VM %s", v.Name)
	}
	body, err := vs.client.request(ctx, v.Node, http.MethodPost, "/vms/"+string(v.ID)+"/disk"+query, nil)
	if err != nil {
		release()
		return nil, fmt.Errorf("export VM %s: %w", v.Name, err)
	}
	return exportBody{body, sync.OnceFunc(release)}, nil
}

type exportBody struct {
	io.ReadCloser
	release func()
}

func (b exportBody) Close() error {
	defer b.release()
	return b.ReadCloser.Close()
}
