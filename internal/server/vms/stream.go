package vms

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Streams connects to the consoles, screens and ports of VMs.
type Streams struct {
	find   func(ctx context.Context, ref string) (types.VM, error)
	client *nodeClient
}

// Console opens a VM's serial console. The stream starts with recent output. Errors: ErrNotFound, ErrConflict if the VM is off,
// ErrUnavailable.
func (s *Streams) Console(ctx context.Context, ref string) (io.ReadWriteCloser, error) {
	return s.open(ctx, ref, "console")
}

// maxScreenshot limits the size of a screenshot, in bytes.
const maxScreenshot = 64 << 20

// Screenshot returns a PNG of the VM's screen. Errors: ErrNotFound, ErrConflict if the VM is off, ErrUnavailable.
func (s *Streams) Screenshot(ctx context.Context, ref string) ([]byte, error) {
	v, err := s.find(ctx, ref)
	if err != nil {
		return nil, err
	}
	body, err := s.client.request(ctx, v.Node, http.MethodPost, "/vms/"+string(v.ID)+"/screenshot", nil)
	if err != nil {
		return nil, err
	}
	picture, err := io.ReadAll(io.LimitReader(body, maxScreenshot))
	return picture, errors.Join(err, body.Close())
}

// Screen opens a VNC (RFB) connection to the VM's screen, keyboard and mouse. Errors: see Console.
func (s *Streams) Screen(ctx context.Context, ref string) (io.ReadWriteCloser, error) {
	return s.open(ctx, ref, "screen")
}

// Dial connects to a port of the guest. Errors: ErrNotFound, ErrConflict if the VM is off, ErrInvalid, ErrUnavailable.
func (s *Streams) Dial(ctx context.Context, ref string, port int64) (io.ReadWriteCloser, error) {
	return s.open(ctx, ref, fmt.Sprintf("ports/%d", port))
}

// open finds a VM and opens a bidirectional stream to one of its endpoints on the node.
func (s *Streams) open(ctx context.Context, ref, what string) (io.ReadWriteCloser, error) {
	v, err := s.find(ctx, ref)
	if err != nil {
		return nil, err
	}
	return s.client.connect(ctx, &v, what, http.Header{})
}
