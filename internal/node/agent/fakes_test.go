package agent

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image"
	imageregistry "github.com/cloister-dev/cloister/internal/image/registry"
	"github.com/cloister-dev/cloister/internal/image/store"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
)

// fakeNet allocates addresses. Its networks outlive the node's process, but the process's view of them does not.
type fakeNet struct {
	mu       sync.Mutex
	next     uint32
	exists   map[types.SandboxID]netip.Addr
	known    map[types.SandboxID]guestnet.Policy
	drops    map[types.SandboxID]int64
	failNext error
}

func newFakeNet() *fakeNet {
	return &fakeNet{exists: map[types.SandboxID]netip.Addr{}, known: map[types.SandboxID]guestnet.Policy{}}
}

func (f *fakeNet) restart() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.known)
}

// wipe deletes every network, like a host reboot.
func (f *fakeNet) wipe() {
	f.mu.Lock()
	defer f.mu.Unlock()
	clear(f.exists)
	clear(f.known)
}

func (f *fakeNet) ids() []types.SandboxID {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Sorted(maps.Keys(f.exists))
}

func (f *fakeNet) owner(a netip.Addr) (types.SandboxID, bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id, o := range f.exists {
		if o == a {
			return id, true
		}
	}
	return "", false
}

func (f *fakeNet) policy(id types.SandboxID) guestnet.Policy {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.known[id]
}

func (f *fakeNet) Acquire(_ context.Context, id types.SandboxID, p guestnet.Policy) (guestnet.Attachment, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.failNext; err != nil {
		f.failNext = nil
		return guestnet.Attachment{}, err
	}
	if _, has := f.exists[id]; has {
		return guestnet.Attachment{}, errdefs.Conflictf("sandbox %s has a network", id)
	}
	f.next++
	addr := netip.AddrFrom4([4]byte{10, byte(f.next >> 16), byte(f.next >> 8), byte(f.next)})
	f.exists[id], f.known[id] = addr, p
	return guestnet.Attachment{SandboxID: id, NetNS: "/proc/1/fd/9", Link: "clo" + string(id), GuestAddr: addr, Gateway: addr}, nil
}

func (f *fakeNet) SetPolicy(_ context.Context, id types.SandboxID, p guestnet.Policy) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.known[id]; !ok {
		return errdefs.NotFoundf("sandbox %s has no network", id)
	}
	f.known[id] = p
	return nil
}

func (f *fakeNet) Adopt(_ context.Context, a guestnet.Attachment, p guestnet.Policy) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.exists[a.SandboxID] != a.GuestAddr || !a.GuestAddr.IsValid() {
		return errdefs.NotFoundf("link %s is gone", a.Link)
	}
	f.known[a.SandboxID] = p
	return nil
}

func (f *fakeNet) Release(_ context.Context, id types.SandboxID) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.known[id]; ok {
		delete(f.known, id)
		delete(f.exists, id)
	}
	return nil
}

func (f *fakeNet) Address(used map[string]struct{}) (netip.Addr, error) {
	for a := netip.MustParseAddr("10.176.0.1"); ; a = a.Next() {
		if _, has := used[a.String()]; !has {
			return a, nil
		}
	}
}

func (*fakeNet) LastUse() (map[netip.Addr]time.Time, error) { return map[netip.Addr]time.Time{}, nil }

func (f *fakeNet) TakeDrops() (drops map[types.SandboxID]int64, _ error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	drops, f.drops = f.drops, nil
	return drops, nil
}

func (*fakeNet) AwaitWanted(ctx context.Context) []types.SandboxID {
	<-ctx.Done()
	return nil
}

func (f *fakeNet) SetNetworks(context.Context, *agentv1.SetNetworksRequest) (*agentv1.SetNetworksResponse, error) {
	return &agentv1.SetNetworksResponse{}, nil
}

func (f *fakeNet) ListConnections(context.Context, *agentv1.ListConnectionsRequest) (*agentv1.ListConnectionsResponse, error) {
	return &agentv1.ListConnectionsResponse{}, nil
}

func (f *fakeNet) Sweep(context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for id := range f.exists {
		if _, ok := f.known[id]; !ok {
			delete(f.exists, id)
		}
	}
	return nil
}

// fakeImages has images by name.
type fakeImages struct {
	mu    sync.Mutex
	have  map[string]store.Image
	build func(ctx context.Context, r image.Request, progress func(image.Progress)) (image.Built, error)
	fakeComposer
}

func (f *fakeImages) add(name string) store.Image {
	f.mu.Lock()
	defer f.mu.Unlock()
	im := store.Image{Digest: digestOf(name), Bytes: 100 * mib}
	f.have[im.Digest] = im
	return im
}

// made is an image that was built from a source of that name.
func (f *fakeImages) made(name string) image.Built {
	return image.Built{Image: f.add(name), Source: name}
}

func (f *fakeImages) Build(ctx context.Context, r image.Request, progress func(image.Progress)) (image.Built, error) {
	f.mu.Lock()
	build := f.build
	f.mu.Unlock()
	if build != nil {
		return build(ctx, r, progress)
	}
	progress(image.Progress{Step: "pull", Fraction: 0.5, Message: "pulling " + r.Sources[0]})
	return f.made(r.Sources[0]), nil
}

func (f *fakeImages) Describe(ctx context.Context, r image.Request) (image.Built, error) {
	return f.Build(ctx, r, func(image.Progress) {})
}

func (f *fakeImages) Recorded(_ context.Context, digest string) (image.Built, error) {
	return image.Built{}, errdefs.NotFoundf("the record of image %s names no source", digest)
}

func (f *fakeImages) Path(digest string) (string, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.have[digest]; !ok {
		return "", errdefs.NotFoundf("image %s is not in the cache", digest)
	}
	return "/images/" + digest, nil
}

func (f *fakeImages) Remove(_ context.Context, digest string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if _, ok := f.have[digest]; !ok {
		return errdefs.NotFoundf("image %s is not in the cache", digest)
	}
	delete(f.have, digest)
	return nil
}

func (f *fakeImages) List(context.Context) ([]store.Image, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Collect(maps.Values(f.have)), nil
}

func (f *fakeImages) Recover(context.Context) error { return nil }

// fakeServer receives reports like a server.
type fakeServer struct {
	evacuation atomic.Pointer[nodev1.EvacuationProgress]
	secret     []byte

	mu         sync.Mutex
	epoch      int64
	acked      int64
	history    []string // type, id and sequence of each change, once
	seen       map[int64]bool
	index      map[string]*agentv1.Sandbox
	reports    []*nodev1.ReportRequest
	registered *nodev1.RegisterRequest // the last one
	// before is called for each report. It may return an error even after the report was applied, to simulate a lost response.
	before, after func(*nodev1.ReportRequest) error
	refuse        error
	cordoned      bool
	decides       time.Duration
}

func (s *fakeServer) Register(_ context.Context, r *nodev1.RegisterRequest) (*nodev1.RegisterResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.registered = r
	if s.refuse != nil {
		return nil, s.refuse
	}
	s.epoch++
	return &nodev1.RegisterResponse{Epoch: s.epoch, TokenSecret: s.secret, AcknowledgedSequence: s.acked}, nil
}

func (s *fakeServer) Report(_ context.Context, r *nodev1.ReportRequest) (*nodev1.ReportResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.GetEpoch() != s.epoch {
		return nil, wire.ToConnectError(errdefs.Conflictf("epoch %d is not %d", r.GetEpoch(), s.epoch))
	}
	if s.before != nil {
		if err := s.before(r); err != nil {
			return nil, err
		}
	}
	s.reports = append(s.reports, r)
	if s.seen == nil {
		s.seen, s.index = map[int64]bool{}, map[string]*agentv1.Sandbox{}
	}
	named := map[string]bool{}
	for _, c := range r.GetChanges() {
		b := c.GetSandbox()
		named[b.GetId()] = true
		if old := s.index[b.GetId()]; old == nil || old.GetGeneration() <= b.GetGeneration() {
			s.index[b.GetId()] = b
		}
		if !s.seen[c.GetSequence()] {
			s.seen[c.GetSequence()] = true
			s.history = append(s.history, fmt.Sprintf("%d %s %s", c.GetSequence(), c.GetType(), b.GetId()))
		}
		s.acked = max(s.acked, c.GetSequence())
	}
	if r.GetFull() {
		maps.DeleteFunc(s.index, func(id string, _ *agentv1.Sandbox) bool { return !named[id] })
	}
	if s.after != nil {
		if err := s.after(r); err != nil {
			return nil, err
		}
	}
	return &nodev1.ReportResponse{AcknowledgedSequence: s.acked, Cordoned: s.cordoned, Decides: durationpb.New(s.decides), Evacuation: s.evacuation.Load()}, nil
}

// decide makes the server claim timeout enforcement for the given time after each report. 0 disables that.
func (s *fakeServer) decide(lasts time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.decides = lasts
}

// busy returns the active sandboxes in the latest report.
func (s *fakeServer) busy() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reports[len(s.reports)-1].GetBusy()
}

func (s *fakeServer) cordon(cordoned bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cordoned = cordoned
}

// restart simulates a server that has lost its registrations, and optionally all state.
func (s *fakeServer) restart(forget bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.epoch += 100
	if forget {
		s.acked, s.index = 0, map[string]*agentv1.Sandbox{}
	}
}

// types returns the types of the changes of a sandbox, in their order.
func (s *fakeServer) types(id types.SandboxID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []string
	for _, h := range s.history {
		if f := strings.Fields(h); f[2] == string(id) {
			out = append(out, f[1])
		}
	}
	return strings.Join(out, " ")
}

// message returns the message of a sandbox's latest change.
func (s *fakeServer) message(id types.SandboxID) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range slices.Backward(s.reports) {
		for _, c := range slices.Backward(r.GetChanges()) {
			if c.GetSandbox().GetId() == string(id) {
				return c.GetMessage()
			}
		}
	}
	return ""
}

func (s *fakeServer) state(id types.SandboxID) agentv1.State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.index[string(id)].GetState()
}

func (s *fakeServer) lastLoad() *agentv1.Load {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reports[len(s.reports)-1].GetLoad()
}

var errTest = errors.New("as the test wants it")

func (*fakeImages) HasLayer(types.Project, string, string) bool { return false }
func (*fakeImages) HasReflinks() bool                           { return false }
func (*fakeImages) FreePulled(context.Context)                  {}

func (*fakeImages) Resolve(context.Context, image.Request, bool) (imageregistry.Resolved, error) {
	return imageregistry.Resolved{}, errdefs.Unsupportedf("the fake has no registry")
}

// codeOf returns the code with which the server receives a handler's error.
func codeOf(err error) connect.Code { return connect.CodeOf(wire.ToConnectError(err)) }
