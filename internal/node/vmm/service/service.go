// Package service is a node's VM API for servers: the vm.v1 RPCs, and HTTP streams for images, moves and consoles.
package service

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"strconv"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/diskclaim"
	"github.com/cloister-dev/cloister/internal/node/journal"
	"github.com/cloister-dev/cloister/internal/node/vmm"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	vmv1 "github.com/cloister-dev/cloister/internal/rpc/gen/vm/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// maxWait limits one long poll of Follow.
const maxWait = 30 * time.Second

// Service implements vm.v1. It is safe for concurrent use.
type Service struct {
	vms  *vmm.Manager
	load func() *agentv1.Load
	gate gate
}

// gate decides whose VMs and images the node accepts.
type gate interface {
	CheckProject(p types.Project) error
	// CheckServer is for data that names no project.
	CheckServer() error
}

// New returns the service for a node's VMs. load returns the node's current load.
func New(ms *vmm.Manager, load func() *agentv1.Load, g gate) *Service { return &Service{ms, load, g} }

func toWire(m *vmm.Info) *vmv1.Machine {
	w := wire.VMToWire(&m.VM)
	w.Moving, w.AgentToken, w.CpuRecorded = m.Moving, m.AgentToken, m.CPURecorded
	w.Status, w.Readiness = wire.VMStatusToWire(m.Status), string(m.Readiness)
	for _, a := range m.Addresses {
		w.Addresses = append(w.Addresses, a.String())
	}
	for _, s := range m.Snapshots {
		w.Snapshots = append(w.Snapshots, &vmv1.MachineSnapshot{Name: s.Name, CreatedAt: wire.TimeToWire(s.CreatedAt)})
	}
	return w
}

// PutMachine implements vm.v1.
func (s *Service) PutMachine(ctx context.Context, req *vmv1.PutMachineRequest) (*vmv1.PutMachineResponse, error) {
	if err := s.vms.Await(ctx); err != nil {
		return nil, err
	}
	v := wire.VMFromWire(s.vms.Node(), req.GetMachine())
	if err := s.gate.CheckProject(v.Project); err != nil {
		return nil, err
	}
	m, err := s.vms.Put(journal.WithReservation(ctx, req.GetReservation()), v, wire.FirstBootFromWire(req.GetFirstBoot()))
	if err != nil {
		return nil, err
	}
	return &vmv1.PutMachineResponse{Machine: toWire(&m)}, nil
}

// RemoveMachine implements vm.v1.
func (s *Service) RemoveMachine(ctx context.Context, req *vmv1.RemoveMachineRequest) (*vmv1.RemoveMachineResponse, error) {
	if err := s.vms.Await(ctx); err != nil {
		return nil, err
	}
	if err := s.vms.Delete(ctx, types.VMID(req.GetId())); err != nil {
		return nil, err
	}
	return &vmv1.RemoveMachineResponse{Load: s.load()}, nil
}

// Command implements vm.v1.
func (s *Service) Command(ctx context.Context, req *vmv1.CommandRequest) (*vmv1.CommandResponse, error) {
	if err := s.vms.Await(ctx); err != nil {
		return nil, err
	}
	m, err := s.vms.Command(journal.WithReservation(ctx, req.GetReservation()), types.VMID(req.GetId()), types.VMAction(req.GetAction()), req.GetGrace().AsDuration())
	if err != nil {
		return nil, err
	}
	return &vmv1.CommandResponse{Machine: toWire(&m), Load: s.load()}, nil
}

// Snapshot implements vm.v1.
func (s *Service) Snapshot(ctx context.Context, req *vmv1.SnapshotRequest) (*vmv1.SnapshotResponse, error) {
	do := map[string]func(context.Context, types.VMID, string) (vmm.Info, error){
		"create": s.vms.Snapshot, "rollback": s.vms.Rollback, "remove": s.vms.DeleteSnapshot,
	}[req.GetAction()]
	if do == nil {
		return nil, errdefs.Unsupportedf("snapshots: this node does not support the action %.20q", req.GetAction())
	}
	if err := errors.Join(types.CheckVMSnapshotName(req.GetName()), s.vms.Await(ctx)); err != nil {
		return nil, err
	}
	m, err := do(ctx, types.VMID(req.GetId()), req.GetName())
	if err != nil {
		return nil, err
	}
	return &vmv1.SnapshotResponse{Machine: toWire(&m)}, nil
}

// Settle implements vm.v1.
func (s *Service) Settle(ctx context.Context, req *vmv1.SettleRequest) (*vmv1.SettleResponse, error) {
	if err := s.vms.Await(ctx); err != nil {
		return nil, err
	}
	m, err := s.vms.Settle(ctx, types.VMID(req.GetId()))
	if err != nil {
		return nil, err
	}
	return &vmv1.SettleResponse{Machine: toWire(&m)}, nil
}

// Follow implements vm.v1.
func (s *Service) Follow(ctx context.Context, req *vmv1.FollowRequest) (*vmv1.FollowResponse, error) {
	if err := s.vms.Await(ctx); err != nil {
		return nil, err
	}
	wait, cancel := context.WithTimeout(ctx, min(req.GetWait().AsDuration(), maxWait))
	defer cancel()
	s.vms.Follow(wait, req.GetRevision())
	all, revision := s.vms.List()
	out := &vmv1.FollowResponse{Revision: revision, MovesRunning: true, MovesLive: true, KeepsCpu: true, MemoryLimitBytes: s.vms.MemoryLimit()}
	for i := range all {
		out.Machines = append(out.Machines, toWire(&all[i]))
	}
	tools, err := s.vms.Tools()
	if err != nil {
		out.Lacks = err.Error()
	}
	out.Accel = string(tools.Accel)
	return out, nil
}

// Files serves the streams under /vms/: images, moves, consoles, screens and ports. may reports whether the caller is a server.
func (s *Service) Files(may func(context.Context) bool) http.Handler {
	mux := http.NewServeMux()
	serve := func(pattern string, do func(http.ResponseWriter, *http.Request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if !may(r.Context()) {
				http.Error(w, "only servers may access VMs", http.StatusForbidden)
				return
			}
			if err := do(w, r); err != nil {
				http.Error(w, err.Error(), statusOf(err))
			}
		})
	}
	serve("GET /vms/images/{digest}", s.hasImage)
	serve("PUT /vms/images/{digest}", s.putImage)
	serve("POST /vms/{id}/console", s.console)
	serve("POST /vms/{id}/screen", s.screen)
	serve("POST /vms/{id}/export", s.export)
	serve("POST /vms/{id}/disk", s.disk)
	serve("POST /vms/{id}/import", s.receive)
	serve("POST /vms/{id}/depart", s.depart)
	serve("POST /vms/{id}/arrive", s.arrive)
	serve("POST /vms/{id}/screenshot", s.screenshot) // GET would clash with images
	serve("POST /vms/{id}/usage", s.usage)
	serve("POST /vms/{id}/ports/{port}", s.port)
	return mux
}

func (s *Service) usage(w http.ResponseWriter, r *http.Request) error {
	samples, err := s.vms.Usage(types.VMID(r.PathValue("id")))
	if err != nil {
		return err
	}
	return json.NewEncoder(w).Encode(samples)
}

func statusOf(err error) int {
	switch {
	case errors.Is(err, errdefs.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, errdefs.ErrConflict):
		return http.StatusConflict
	case errors.Is(err, errdefs.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, errdefs.ErrExhausted) && errors.Is(err, syscall.ENOSPC):
		return http.StatusInsufficientStorage
	}
	return http.StatusInternalServerError
}

func (s *Service) hasImage(w http.ResponseWriter, r *http.Request) error {
	if !s.vms.HasImage(r.PathValue("digest")) {
		return errdefs.NotFoundf("image %.80q is not on node %s", r.PathValue("digest"), s.vms.Node())
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *Service) putImage(w http.ResponseWriter, r *http.Request) error {
	if err := s.gate.CheckServer(); err != nil {
		return err
	}
	ctx := diskclaim.Without(r.Context()) // a drain names no project, and may use the reserve
	if name := r.URL.Query().Get("project"); name != "" {
		var release func()
		ctx, release = s.vms.WithClaim(ctx, types.ParseProject(name))
		defer release()
	}
	if err := s.vms.PutImage(ctx, r.PathValue("digest"), r.Body); err != nil {
		return err
	}
	w.WriteHeader(http.StatusNoContent)
	return nil
}

func (s *Service) screenshot(w http.ResponseWriter, r *http.Request) error {
	picture, err := s.vms.Screenshot(r.Context(), types.VMID(r.PathValue("id")))
	if err != nil {
		return err
	}
	w.Header().Set("Content-Type", "image/png")
	_, err = w.Write(picture) //nolint:gosec // an image that is not served to browsers from here
	return err
}

func (s *Service) console(w http.ResponseWriter, r *http.Request) error {
	line, err := s.vms.Console(types.VMID(r.PathValue("id")))
	if err != nil {
		return err
	}
	join(w, r, line)
	return nil
}

func (s *Service) screen(w http.ResponseWriter, r *http.Request) error {
	conn, err := s.vms.Screen(r.Context(), types.VMID(r.PathValue("id")))
	if err != nil {
		return err
	}
	join(w, r, conn)
	return nil
}

func (s *Service) port(w http.ResponseWriter, r *http.Request) error {
	port, err := strconv.Atoi(r.PathValue("port"))
	if err != nil {
		return errdefs.Invalidf("port %.20q: expected a number", r.PathValue("port"))
	}
	conn, err := s.vms.Dial(r.Context(), types.VMID(r.PathValue("id")), port)
	if err != nil {
		return err
	}
	join(w, r, conn)
	return nil
}

// join pipes the request and response bodies to a connection until either side closes.
func join(w http.ResponseWriter, r *http.Request, line io.ReadWriteCloser) {
	defer func() { _ = line.Close() }() // both directions are finished
	control := http.NewResponseController(w)
	_ = control.EnableFullDuplex() // an in-process handler is always full duplex
	w.WriteHeader(http.StatusOK)
	_ = control.Flush() // same as above
	go func() {
		_, _ = io.Copy(line, r.Body) // the client notices a failure when the output stops
		_ = line.Close()
	}()
	_, _ = io.Copy(flushing{w, control}, line) // an error means that the connection has closed
}

// flushing flushes after every write.
type flushing struct {
	io.Writer
	control *http.ResponseController
}

func (f flushing) Write(p []byte) (int, error) {
	n, err := f.Writer.Write(p)
	_ = f.control.Flush() // a writer without Flush does not buffer
	return n, err
}
