package cluster

import (
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// DrainProgress is the progress of a node's drain.
type DrainProgress struct {
	StartedAt time.Time
	Deadline  time.Time
	DoneAt    time.Time
	Force     bool
	All       bool
	// Error explains why the drain was abandoned.
	Error string
	// Moved and Ended count sandboxes since the server started. Left is the number that remain on the node.
	Moved int
	Ended int
	Left  int
	// MovedVolumes and MovedVMs likewise count node-local volumes and VMs.
	MovedVolumes, MovedVMs int
	// Stuck explains why the drain cannot proceed without intervention. It is empty while the drain makes progress.
	Stuck string
	// Waiting lists what else the drain waits for, such as builds and templates that no other node has.
	Waiting []string
	// Failed lists the sandboxes whose last move failed.
	Failed []DrainFailure
}

// DrainFailure is why a sandbox could not be moved.
type DrainFailure struct {
	ID     types.SandboxID
	Reason string
}

// Summary describes the remaining work for users.
func (p *DrainProgress) Summary() string {
	parts := make([]string, 0, 3)
	if p.Left > 0 {
		parts = append(parts, fmt.Sprintf("%d sandboxes remain", p.Left))
	}
	if len(p.Failed) > 0 {
		parts = append(parts, "first failure: "+p.Failed[0].Reason)
	}
	return strings.Join(append(parts, p.Waiting...), "; ")
}

// MaxReason is the maximum length of a cordon reason, in bytes.
const MaxReason = 256
