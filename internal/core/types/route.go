package types

import "time"

// Route is what a proxy needs to know about a sandbox: its node, and whether it accepts requests.
type Route struct {
	ID    SandboxID
	Node  NodeID
	State SandboxState
	Cause Cause
	// Reason explains the state. Users see it for failed and lost sandboxes.
	Reason string
	// Interrupted means that the server will resume or recover the sandbox.
	Interrupted bool
	// Generation increases with each change of the sandbox. Pooled connections of an earlier generation are not reused.
	Generation int64
	// Secure means that the guest agent requires a token.
	Secure bool
	// AutoResume means that a request resumes the sandbox if it is paused.
	AutoResume bool
	// Ports configures how its ports are reached. Traffic is set if the ports are closed. Access is set if the sandbox is secure.
	// SetTokenSums fills in both.
	Ports           Ports
	Traffic, Access TokenSum
	// Agent is the guest agent's token, if it differs from the clients' token. Proxies substitute it for the clients' token.
	Agent string
}

// Differs reports whether r differs from seen in state, generation, node or outlook.
func (r *Route) Differs(seen Route) bool {
	return r.State != seen.State || r.Generation != seen.Generation || r.Node != seen.Node || r.Outlook() != seen.Outlook()
}

// Route returns the sandbox's route.
func (b *Sandbox) Route() Route {
	return Route{
		ID: b.ID, Node: b.NodeID, State: b.State, Cause: b.Cause, Reason: b.Reason, Generation: b.Generation, Secure: b.Secure,
		// A files-only checkpoint has no processes to serve the request. A sandbox that can often save nothing else starts them again.
		AutoResume: b.AutoResume && (b.PausedKind != CheckpointFiles || !b.Engine.SavesMemory() || b.Resources.GPUs > 0),
		Ports:      b.Ports, Agent: b.AgentToken, Interrupted: b.Interrupted && !b.Damaged && !b.Gone(),
	}
}

// SetTokenSums sets Traffic and Access to the hashes of the clients' tokens, which are derived from secret.
func (r *Route) SetTokenSums(secret []byte) {
	if r.Ports.Closed {
		r.Traffic = SumOf(TrafficToken(secret, r.ID))
	}
	if r.Secure {
		r.Access = SumOf(AccessToken(secret, r.ID))
	}
}

// NodeRoute describes how to reach a node.
type NodeRoute struct {
	ID NodeID
	// Address is the HOST:PORT on which it accepts other members; empty if it is reachable only through a server.
	Address string
	// Down means that the node and its sandboxes are unreachable.
	Down bool
	// Unheard means that the node has not yet reported its sandboxes to the server.
	Unheard bool
}

// Activity is the traffic of one sandbox through one proxy.
type Activity struct {
	ID SandboxID
	// Open is the number of requests in flight, including streams and upgraded connections.
	Open int
	// Last is when the last byte was transferred or the last request finished.
	Last time.Time
}
