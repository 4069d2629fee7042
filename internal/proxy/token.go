package proxy

import (
	"errors"
	"net/http"
)

// insecureHint is added to the refusal of a client that sends no access token.
const insecureHint = "Clients that send no access token must be upgraded"

// errTokenMissing marks the agent's 401 to a request without credentials. The proxy replaces that response to add insecureHint,
// because sandboxes keep the agent of their template or checkpoint, which may lack the hint.
var errTokenMissing = errors.New("the request has no access token")

// lacksToken reports whether a request to a secure sandbox's agent has neither an access token nor a signature.
func lacksToken(t target, secure bool, h head) bool {
	if !secure || t.port != GuestAgentPort || h.fields.Get(headerAccess) != "" {
		return false
	}
	_, err := signedOf(h)
	return err != nil
}

// tokenMissing starts with the agent's own message, which clients may match.
func tokenMissing(t target) *failure {
	message := "unauthorized access, please provide a valid access token or method signing if supported"
	if t.path == "/files" {
		message = "missing signature query parameter"
	}
	return &failure{status: http.StatusUnauthorized, cause: causeDenied, id: t.id, port: t.port, message: message + ". " + insecureHint}
}
