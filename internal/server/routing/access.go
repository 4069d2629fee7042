package routing

import (
	"slices"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// tokenSecret returns the secret that a sandbox's client tokens derive from. If the sandbox has no separate agent token, that is the secret
// that all nodes know.
func (rt *Router) tokenSecret(box *types.Sandbox) []byte {
	if secret, rotated := rt.rotations.Get(box.ID); rotated {
		return secret
	}
	if box.AgentToken == "" {
		return rt.Secret
	}
	return rt.clientSecret
}

// AccessToken returns the unbound token for a sandbox's guest agent, or "" if none is required. Clients get theirs from TokensFor.
func (rt *Router) AccessToken(box types.Sandbox) string {
	if !box.Secure {
		return ""
	}
	return types.AccessToken(rt.tokenSecret(&box), box.ID)
}

// AgentToken returns the token that the guest agent itself checks, for callers that bypass the proxy.
func (rt *Router) AgentToken(box types.Sandbox) string {
	if box.AgentToken != "" || !box.Secure {
		return box.AgentToken
	}
	return types.AccessToken(rt.Secret, box.ID)
}

// exchangesTokens reports whether a sandbox's clients have other tokens than its guest agent.
func (rt *Router) exchangesTokens(box *types.Sandbox) bool {
	_, rotated := rt.rotations.Get(box.ID)
	return box.AgentToken != "" || rotated
}

// TrafficToken returns the unbound token that a sandbox's ports require, or "" if they are open.
func (rt *Router) TrafficToken(box types.Sandbox) string {
	if !box.Ports.Closed {
		return ""
	}
	return types.TrafficToken(rt.tokenSecret(&box), box.ID)
}

// OutdatedHosts returns the names of the nodes and proxies whose older version gives members broader permissions than this one.
func (rt *Router) OutdatedHosts() []string {
	out := append(rt.cluster.Nodes.Lacking(types.FeatureOwnTokens), rt.ProxiesLacking(types.FeatureTokenHolders)...)
	slices.Sort(out)
	return out
}

// ProxiesLacking returns the names of the online proxies that lack a feature. Any proxy may serve any sandbox, so while there
// are some, new sandboxes use only features that they support. Nodes are not checked: an older node has the broader permissions only over
// its own sandboxes, and receives no others (see types.Compatibility).
func (rt *Router) ProxiesLacking(f types.Feature) []string {
	var out []string
	for _, p := range rt.presence.OnlineProxies() {
		if !p.Level.Has(f) {
			out = append(out, p.Name)
		}
	}
	return out
}
