package nvidia

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/guest/gpusetup"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// setupProgram is a copy of the current guest agent. An image's own agent may be of an earlier release.
const setupProgram = "libexec/cloister-guest"

// Host prepares a host's GPUs for guests. It is safe for concurrent use.
type Host struct {
	// Root is the argument of Find.
	Root string
	// Dir stores the copy of the driver's files, and nothing else.
	Dir string
	// Agent returns the binary of the guest agent.
	Agent func() ([]byte, error)

	mu     sync.Mutex
	staged string // the version whose copy is complete
}

// Open returns what a guest needs to use the GPUs at the PCI addresses. It reads the driver anew, because an operator can replace that
// while the node runs. Errors: ErrUnsupported.
func (h *Host) Open(ctx context.Context, addresses []string) (*engine.GPUs, error) {
	d, err := Find(ctx, h.Root)
	if err != nil {
		return nil, err
	}
	out := &engine.GPUs{Driver: d.Version, Params: d.params}
	var own []GPU
	for _, g := range d.GPUs {
		if slices.Contains(addresses, g.Address) {
			own = append(own, g)
		} else {
			out.Others = append(out.Others, g.Address)
		}
	}
	if len(own) != len(addresses) {
		return nil, errdefs.Unsupportedf("the NVIDIA driver no longer has all GPUs at %v: run `cloister doctor` on the node", addresses)
	}
	if out.Devices, err = d.Devices(ctx, own); err != nil {
		return nil, err
	}
	if out.Dir, err = h.stage(d); err != nil {
		return nil, fmt.Errorf("copy the NVIDIA driver's files: %w", err)
	}
	return out, nil
}

// stage returns the copy of the driver's files, and deletes those of other versions. A package upgrade replaces the originals at once,
// while the old kernel module stays loaded until a reboot.
func (h *Host) stage(d *Driver) (string, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	dir := filepath.Join(h.Dir, d.Version)
	if h.staged == d.Version {
		return dir, nil
	}
	if _, err := os.Stat(dir); err != nil {
		if err := errors.Join(os.RemoveAll(h.Dir), os.MkdirAll(h.Dir, 0o700)); err != nil {
			return "", err
		}
		next := dir + ".new"
		if err := d.copyTo(next); err != nil {
			return "", err
		}
		if err := durable.MoveTree(next, dir); err != nil {
			return "", err
		}
	}
	agent, err := h.Agent()
	if err != nil {
		return "", err
	}
	setup := filepath.Join(dir, setupProgram)
	if err := errors.Join(durable.Write(setup, agent, publicMode), os.Chmod(setup, publicMode)); err != nil {
		return "", err
	}
	h.staged = d.Version
	return dir, nil
}

// WithSetup returns a first process that installs the driver's files in the guest, and then executes args.
func WithSetup(args []string) []string {
	return append([]string{filepath.Join(engine.DriverPath, setupProgram), gpusetup.Command, engine.DriverPath}, args...)
}
