package wire

import (
	"github.com/cloister-dev/cloister/internal/core/types"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
)

// RouteToWire encodes a sandbox's route.
func RouteToWire(r types.Route) *proxyv1.Route {
	return &proxyv1.Route{
		Id: string(r.ID), NodeId: string(r.Node), State: wireOfState[r.State], Reason: r.Reason, Generation: r.Generation,
		Secure: r.Secure, AutoResume: r.AutoResume, Ports: PortsToWire(r.Ports), TrafficSum: []byte(r.Traffic), AccessSum: []byte(r.Access),
		AgentToken: r.Agent, Cause: string(r.Cause), Interrupted: r.Interrupted,
	}
}

// RouteFromWire decodes a sandbox's route. An unknown state becomes empty, so that the sandbox accepts no requests.
func RouteFromWire(w *proxyv1.Route) types.Route {
	return types.Route{
		ID: types.SandboxID(w.GetId()), Node: types.NodeID(w.GetNodeId()), State: stateOfWire[w.GetState()], Reason: w.GetReason(),
		Generation: w.GetGeneration(), Secure: w.GetSecure(), AutoResume: w.GetAutoResume(), Ports: PortsFromWire(w.GetPorts()),
		Traffic: types.TokenSum(w.GetTrafficSum()), Access: types.TokenSum(w.GetAccessSum()), Agent: w.GetAgentToken(), Cause: types.Cause(w.GetCause()),
		Interrupted: w.GetInterrupted(),
	}
}

// NodeRouteToWire encodes a node's route.
func NodeRouteToWire(n types.NodeRoute) *proxyv1.Node {
	return &proxyv1.Node{Id: string(n.ID), Address: n.Address, Down: n.Down, Unheard: n.Unheard}
}

// NodeRouteFromWire decodes a node's route.
func NodeRouteFromWire(w *proxyv1.Node) types.NodeRoute {
	return types.NodeRoute{ID: types.NodeID(w.GetId()), Address: w.GetAddress(), Down: w.GetDown(), Unheard: w.GetUnheard()}
}
