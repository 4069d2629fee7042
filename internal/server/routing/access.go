package routing

import "github.com/cloister-dev/cloister/internal/core/types"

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
