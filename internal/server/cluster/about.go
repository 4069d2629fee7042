package cluster

import (
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// About describes the server to API clients.
type About struct {
	Version  string
	APIURL   string
	ProxyURL string
	// BrowserURL is the base of links for browsers. If it is empty, that is APIURL.
	BrowserURL string
	// Domain is the parent domain of sandbox host names, with an optional port. It may be empty.
	Domain string
	// Sentries are the digests of the sentry binaries that nodes may accept from each other.
	Sentries []string
	// Ready reports whether the whole process is serving. If it is nil, readiness depends only on the nodes.
	Ready func() bool
	// Member returns this host's membership if it joined a cluster. It is nil on a server.
	Member func() Membership
}

// Membership describes a host that joined a cluster.
type Membership struct {
	types.Member
	Name      string
	ClusterID string
	// Servers are the HOST:PORT addresses of the servers. Connected is true while one of them is reachable.
	Servers   []string
	Connected bool
	// OnServer is set for the node of one of several servers. It serves local requests only while that server knows no leader.
	OnServer bool
	// Rejection explains why the servers reject this host, and what to do. It is empty if they accept it or are unreachable.
	Rejection string
	// ExpiresAt is when the host's certificate expires unless it is renewed.
	ExpiresAt time.Time
}

// ServerOnly returns ErrUnsupported for an operation that only a server can perform. what starts the message, as in "nodes are".
func (m Membership) ServerOnly(what string) error {
	if m.OnServer {
		return errdefs.Unsupportedf("%s managed by the cluster, which has no leader: see `cloister server ls`", what)
	}
	if len(m.Servers) == 0 {
		return errdefs.Unsupportedf("%s managed by the cluster, which this host has not joined yet", what)
	}
	return errdefs.Unsupportedf("%s managed by the cluster: send the request to the server at %s", what, strings.Join(m.Servers, ", "))
}
