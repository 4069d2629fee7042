package routing

import (
	"context"
	"slices"
	"sync"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// routeService implements the route service for proxies.
type routeService struct {
	router *Router
	caller func(context.Context) (types.Member, bool)
	wake   WakeFunc
	// refused has the error for each proxy whose last report came from a release that is too old. Only reports have a level.
	refused sync.Map
}

// RouteService returns the service that joined proxies call. caller identifies the member behind a call. Only proxies are served.
func (rt *Router) RouteService(caller func(context.Context) (types.Member, bool), wake WakeFunc) proxyv1connect.RouteServiceHandler {
	return &routeService{router: rt, caller: caller, wake: wake}
}

// proxy returns the ID of the calling proxy. Errors: ErrDenied.
func (s *routeService) proxy(ctx context.Context) (string, error) {
	id, err := s.member(ctx)
	if err != nil {
		return "", err
	}
	return id, s.checkVersion(id)
}

func (s *routeService) checkVersion(id string) error {
	refusal, _ := s.refused.Load(id)
	err, _ := refusal.(error)
	return err
}

// member is proxy without the check of its version.
func (s *routeService) member(ctx context.Context) (string, error) {
	who, ok := s.caller(ctx)
	if !ok || who.Role != types.RoleProxy {
		return "", errdefs.Deniedf("only proxies can read routes: the caller is %q", who)
	}
	if s.router.members.Denied(who) {
		return "", errdefs.Deniedf("%s is no longer a member of the cluster; join again with a new token", who)
	}
	return who.ID, nil
}

// Watch streams the routing table and its changes.
func (s *routeService) Watch(ctx context.Context, req *proxyv1.WatchRequest, stream *connect.ServerStream[proxyv1.WatchResponse]) error {
	id, err := s.proxy(ctx)
	if err != nil {
		return err
	}
	if !req.GetTokens() { // 0.1 would open closed ports with the routes that it gets before its first report
		return types.ErrTooOld("0.1")
	}
	if err := s.router.members.AdoptCaller(ctx, "", ""); err != nil {
		return err
	}
	return s.router.watchRoutes(ctx, req, func(msg *proxyv1.WatchResponse) error {
		if err := s.checkVersion(id); err != nil {
			return err
		}
		return stream.Send(msg)
	})
}

// Position returns the newest version of the routing table.
func (s *routeService) Position(ctx context.Context, _ *proxyv1.PositionRequest) (*proxyv1.PositionResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	routes := s.router.cluster.Routes
	return &proxyv1.PositionResponse{Table: routes.Table, Version: routes.Now()}, nil
}

// Lookup returns the route of one sandbox.
func (s *routeService) Lookup(ctx context.Context, req *proxyv1.LookupRequest) (*proxyv1.LookupResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	id, err := types.ParseSandboxID(req.GetId())
	if err != nil {
		return nil, err
	}
	r, err := s.router.Route(ctx, id)
	if err != nil {
		return nil, err
	}
	resp := &proxyv1.LookupResponse{Route: wire.RouteToWire(r)}
	if n, ok := s.router.cluster.Routes.Node(r.Node); ok {
		resp.Node = wire.NodeRouteToWire(n)
	}
	return resp, nil
}

// Wake resumes a paused sandbox.
func (s *routeService) Wake(ctx context.Context, req *proxyv1.WakeRequest) (*proxyv1.WakeResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	id, err := types.ParseSandboxID(req.GetId())
	if err != nil {
		return nil, err
	}
	r, err := s.wake(ctx, id)
	if err != nil {
		return nil, err
	}
	return &proxyv1.WakeResponse{Route: wire.RouteToWire(r)}, nil
}

// Sign finds the sandbox whose token produced a signature.
func (s *routeService) Sign(ctx context.Context, req *proxyv1.SignRequest) (*proxyv1.SignResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	id, holder, err := s.router.SandboxBySignature(ctx, Signed{
		Path: req.GetPath(), Operation: req.GetOperation(), User: req.GetUser(), Signature: req.GetSignature(), Expiration: req.GetExpiration(),
		Of: types.SandboxID(req.GetId()),
	})
	if err != nil {
		return nil, err
	}
	return &proxyv1.SignResponse{Id: string(id), Holder: string(holder)}, nil
}

// CheckHolders returns the token holders that have been revoked.
func (s *routeService) CheckHolders(ctx context.Context, req *proxyv1.CheckHoldersRequest) (*proxyv1.CheckHoldersResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	revoked := slices.DeleteFunc(slices.Clone(req.GetHolders()), func(h string) bool { return s.router.holders.Valid(types.Holder(h)) })
	return &proxyv1.CheckHoldersResponse{Revoked: revoked}, nil
}

// ListHolders returns the valid token holders.
func (s *routeService) ListHolders(ctx context.Context, req *proxyv1.ListHoldersRequest) (*proxyv1.ListHoldersResponse, error) {
	if _, err := s.proxy(ctx); err != nil {
		return nil, err
	}
	return s.router.listHolders(ctx, req.GetDigest()), nil
}

// Report records a proxy's activity and status.
func (s *routeService) Report(ctx context.Context, req *proxyv1.ReportRequest) (*proxyv1.ReportResponse, error) {
	proxy, err := s.member(ctx)
	if err != nil {
		return nil, err
	}
	if about := req.GetProxy(); about != nil && types.Level(about.GetRights()) < types.OldestLevel {
		err := types.ErrTooOld(about.GetVersion())
		s.refused.Store(proxy, err)
		return nil, err
	}
	s.refused.Delete(proxy)
	all, behind := make([]types.Activity, 0, len(req.GetActivities())), cluster.ClockLag(wire.TimeFromWire(req.GetTime()), time.Now())
	for _, w := range req.GetActivities() {
		id, err := types.ParseSandboxID(w.GetId())
		if err != nil {
			return nil, err
		}
		all = append(all, types.Activity{ID: id, Open: int(w.GetOpen()), Last: cluster.ShiftTime(wire.TimeFromWire(w.GetLast()), behind)})
	}
	acknowledged := s.router.Usage.report(proxy, time.Time{}, req.GetSequence(), req.GetFull(), all)
	if err := s.router.recordProxy(ctx, proxy, req); err != nil {
		return nil, err
	}
	return &proxyv1.ReportResponse{AcknowledgedSequence: acknowledged, Within: durationpb.New(ReportWithin)}, nil
}
