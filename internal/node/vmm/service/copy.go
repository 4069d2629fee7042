package service

import (
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/vmm"
	"github.com/cloister-dev/cloister/internal/rpc/vmstream"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

func (s *Service) export(w http.ResponseWriter, r *http.Request) error {
	begun := false
	err := s.vms.Export(r.Context(), types.VMID(r.PathValue("id")), vmm.ExportOptions{Leave: r.URL.Query().Has("leave"), Running: r.URL.Query().Has("running")}, func() io.Writer { begun = true; return w })
	if err != nil && begun {
		panic(http.ErrAbortHandler) // so that the client does not mistake the partial stream for a complete one
	}
	return err
}

// disk sends a VM's disk as a standalone qcow2 file.
func (s *Service) disk(w http.ResponseWriter, r *http.Request) error {
	begun := false
	err := s.vms.Flatten(r.Context(), types.VMID(r.PathValue("id")), r.URL.Query().Has("image"), func(f *os.File) error {
		begun = true
		_, err := io.Copy(w, f)
		return err
	})
	if err != nil && begun {
		panic(http.ErrAbortHandler) // as in export
	}
	return err
}

// receive imports the output of export, from this node or another.
func (s *Service) receive(w http.ResponseWriter, r *http.Request) error {
	c, err := s.copyOf(r)
	if err != nil {
		return err
	}
	ctx, release := s.withClaim(r.Context(), &c)
	defer release()
	if _, err := s.vms.Import(journal.WithReservation(ctx, c.Reservation), &c, r.Body); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

// withClaim returns the context that admits an incoming VM. One that a drain moves may use the reserve.
func (s *Service) withClaim(ctx context.Context, c *types.VMCopy) (inner context.Context, release func()) {
	if c.Moving && !c.Charged {
		return diskclaim.Without(ctx), func() {}
	}
	return s.vms.WithClaim(ctx, c.VM.Project)
}

func (s *Service) copyOf(r *http.Request) (types.VMCopy, error) {
	var c types.VMCopy
	if err := json.Unmarshal([]byte(r.Header.Get(wire.CopyHeader)), &c); err != nil || string(c.VM.ID) != r.PathValue("id") {
		return c, errdefs.Invalidf("header %s has no valid definition of this VM: %v", wire.CopyHeader, err)
	}
	return c, s.gate.CheckProject(c.VM.Project)
}

func (s *Service) depart(w http.ResponseWriter, r *http.Request) error {
	id := types.VMID(r.PathValue("id"))
	return s.moveLive(w, r, func(ctx context.Context, to vmstream.Streams) error { return s.vms.Depart(ctx, id, to) })
}

func (s *Service) arrive(w http.ResponseWriter, r *http.Request) error {
	c, err := s.copyOf(r)
	if err != nil {
		return err
	}
	return s.moveLive(w, r, func(ctx context.Context, from vmstream.Streams) error {
		ctx, release := s.withClaim(ctx, &c)
		defer release()
		return s.vms.Arrive(ctx, &c.VM, from)
	})
}

// moveLive runs this node's side of a live move over the request and response bodies.
func (s *Service) moveLive(w http.ResponseWriter, r *http.Request, part func(context.Context, vmstream.Streams) error) error {
	if err := s.vms.Await(r.Context()); err != nil {
		return err
	}
	own, other := net.Pipe()
	done := make(chan error)
	go func() { done <- vmstream.Serve(r.Context(), own, part) }()
	join(w, r, other)
	<-done // the server has received the outcome, or has disconnected
	return nil
}
