package egress

import (
	"net/netip"
	"path/filepath"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/egress/filter"
)

// The daemon controls the filter through a Unix socket. The filter first sends one byte, protocolVersion, with its sockets attached. It then
// answers each request, a line of JSON, with one response. A daemon replaces a filter of another protocol version immediately, so raise the
// version for any change that an earlier filter must not ignore.
const protocolVersion = 2

// The entries of the package's directory.
const (
	controlSocket = "control.sock"
	logsDir       = "logs"
)

// outputPath returns the file with the filter's own errors.
func outputPath(dir string) string { return filepath.Join(dir, "filter.log") }

// request sets at most one field. An empty request only asks for the response.
type request struct {
	Reset       *state        `json:"reset,omitempty"`
	Put         *filter.Guest `json:"put,omitempty"`
	Credentials *credentials  `json:"credentials,omitempty"`
	Remove      netip.Addr    `json:"remove,omitzero"`
	Log         *query        `json:"log,omitempty"`
}

// credentials are new values for a sandbox whose rules are unchanged.
type credentials struct {
	Guest  netip.Addr               `json:"guest"`
	Values *types.EgressCredentials `json:"values"`
}

// query is a log entry from the daemon: a DNS query of a sandbox in a network, or the end of a connection that was allowed by address.
type query struct {
	Guest netip.Addr        `json:"guest"`
	Entry types.EgressEntry `json:"entry"`
}

// state is everything that the filter needs. It serves no traffic until it has received it once.
type state struct {
	Settings filter.Settings `json:"settings"`
	Guests   []filter.Guest  `json:"guests"`
}

type response struct {
	// Connections is set only for an empty request.
	Connections int `json:"connections"`
}
