package types

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// MaxServers is the maximum number of servers in a cluster.
const MaxServers = 5

// Term identifies one server's period as the leader. Terms increase, and members reject a server whose term is lower than one that they
// have seen. A single server that was never restored has the zero Term.
type Term struct {
	// Era increases with each restore or recovery, which restarts the store's revisions.
	Era int64
	// Revision is the store revision at which the leader was elected. It is 0 for a single server.
	Revision int64
}

// Compare returns -1, 0 or 1 if t is lower than, equal to or higher than o.
func (t Term) Compare(o Term) int {
	return cmp.Or(cmp.Compare(t.Era, o.Era), cmp.Compare(t.Revision, o.Revision))
}

// String formats the term as ERA.REVISION.
func (t Term) String() string { return fmt.Sprintf("%d.%d", t.Era, t.Revision) }

// MarshalText implements encoding.TextMarshaler.
func (t Term) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler. Errors: ErrInvalid.
func (t *Term) UnmarshalText(text []byte) error {
	first, second, _ := strings.Cut(string(text), ".")
	era, eraErr := strconv.ParseInt(first, 10, 64)
	revision, err := strconv.ParseInt(second, 10, 64)
	if eraErr != nil || err != nil || era < 0 || revision < 0 {
		return errdefs.Invalidf("term %.60q: expected ERA.REVISION", text)
	}
	*t = Term{era, revision}
	return nil
}

// Server is the record of one of a cluster's servers.
type Server struct {
	ID      string `json:"id"`
	Name    string `json:"name"`
	Version string `json:"version"`
	// Address is the HOST:PORT of its cluster port. StoreAddress is that of its store port.
	Address      string `json:"address"`
	StoreAddress string `json:"store_address"`
	// RaftID is the ID of its etcd member.
	RaftID uint64 `json:"raft_id,string"`
	// Node is the node on the same host, or empty if there is none.
	Node NodeID `json:"node,omitempty"`
	// LaunchID is the --id that it was launched with, or 0.
	LaunchID uint32    `json:"launch_id,omitempty"`
	JoinedAt time.Time `json:"joined_at"`
	// Settings are its values of the settings that all servers must share, by name.
	Settings map[string]string `json:"settings,omitempty"`
}
