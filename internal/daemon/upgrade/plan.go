package upgrade

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/mod/semver"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Host describes one daemon of a cluster. Fields that are unknown are empty.
type Host struct {
	ID           string     `json:"id,omitempty"`
	Name         string     `json:"name"`
	Role         types.Role `json:"role"`
	Version      string     `json:"version"`
	Architecture string     `json:"architecture,omitempty"`
	// Digest is the SHA-256 of the running binary.
	Digest string `json:"digest,omitempty"`
	// Leader is set for the leader or a single server. Address is the cluster port of a server, and Node the node of one of several servers.
	Leader  bool   `json:"leader,omitempty"`
	Address string `json:"address,omitempty"`
	Node    string `json:"node,omitempty"`
	// Learner is set for a server that does not vote. Unreachable is set for a host that does not respond.
	Learner     bool `json:"learner,omitempty"`
	Unreachable bool `json:"unreachable,omitempty"`
	// Commands is the number of commands that SDKs run through its proxy. A daemon before 0.5 omits it.
	Commands *int `json:"commands,omitempty"`
	// Reloads means that an upgrade leaves those commands open.
	Reloads bool `json:"reloads,omitempty"`
	// Obstacle says why an Agent cannot upgrade the host, and what to do instead.
	Obstacle string `json:"obstacle,omitempty"`
}

func (h Host) String() string { return string(h.Role) + " " + h.Name }

// node returns the ID of the node that is cordoned while the host restarts, or "".
func (h Host) node() string {
	if h.Role == types.RoleNode {
		return h.ID
	}
	return h.Node
}

// Order returns the hosts in the order of an upgrade: the standbys, the leader, the proxies, then the nodes, each by name. A server works
// with older members, so the cluster works after every step. The leader steps down when it stops, so the leadership moves only once.
func Order(hosts []Host) []Host {
	stage := func(h Host) int {
		if h.Leader {
			return 1
		}
		return map[types.Role]int{types.RoleServer: 0, types.RoleProxy: 2, types.RoleNode: 3}[h.Role]
	}
	return slices.SortedStableFunc(slices.Values(hosts), func(a, b Host) int {
		return cmp.Or(cmp.Compare(stage(a), stage(b)), cmp.Compare(a.Name, b.Name))
	})
}

// Action is what an upgrade does with a host.
type Action string

// The actions.
const (
	ActionUpgrade Action = "upgrade"
	// ActionNone means that the host is up to date.
	ActionNone Action = "none"
	// ActionSkip means that the host is outdated, but its Obstacle prevents the upgrade.
	ActionSkip Action = "skip"
)

// Step is the plan for one host.
type Step struct {
	Host

	Action Action `json:"action"`
}

// Plan returns a step for each host, in Order. A server is skipped if its restart would cost the quorum. No member is upgraded while a
// server is skipped.
func Plan(hosts []Host, to Binary) []Step {
	steps := make([]Step, 0, len(hosts))
	waiting := ""
	for _, h := range Order(hosts) {
		s := decide(h, to)
		if s.Action == ActionUpgrade && s.Role == types.RoleServer {
			if s.Obstacle = quorumObstacle(hosts, h); s.Obstacle != "" {
				s.Action = ActionSkip
			}
		}
		switch {
		case s.Action == ActionSkip && s.Role == types.RoleServer:
			waiting = "upgrade the server, " + s.Name + ", first"
		case s.Action == ActionUpgrade && waiting != "" && s.Role != types.RoleServer:
			s.Action, s.Obstacle = ActionSkip, waiting
		}
		steps = append(steps, s)
	}
	return steps
}

// quorumObstacle returns why a server cannot restart while others are unreachable, or "".
func quorumObstacle(hosts []Host, server Host) string {
	voters, missing := 0, []string(nil)
	for _, h := range hosts {
		if h.Role != types.RoleServer || h.Learner {
			continue
		}
		if voters++; h.Unreachable {
			missing = append(missing, h.Name)
		}
	}
	if server.Learner || survivesRestart(voters, voters-1-len(missing)) {
		return ""
	}
	return "its restart would cost the quorum: first start or remove " + strings.Join(missing, " and ")
}

func decide(h Host, to Binary) Step {
	if h.Obstacle == "" && h.Architecture != to.Architecture {
		h.Obstacle = fmt.Sprintf("its architecture is %s: run the command again with a binary for %[1]s", h.Architecture)
	}
	switch {
	case h.Digest == to.Digest, h.Obstacle != "" && h.Version == to.Version:
		h.Obstacle = ""
		return Step{h, ActionNone}
	case semver.Compare("v"+h.Version, "v"+to.Version) > 0:
		h.Obstacle = "it runs a newer version, and downgrades are not supported"
	case skipsOldestRelease("v"+h.Version, "v"+to.Version):
		h.Obstacle = "a rolling upgrade starts from " + types.OldestRelease + ": upgrade to that first, or stop every daemon, replace every binary and start the servers first"
	case h.Obstacle == "":
		return Step{h, ActionUpgrade}
	}
	return Step{h, ActionSkip}
}

// skipsOldestRelease reports whether an upgraded server would refuse the hosts that still run the version from.
func skipsOldestRelease(from, to string) bool {
	oldest := semver.MajorMinor("v" + types.OldestRelease)
	return semver.IsValid(from) && semver.Compare(semver.MajorMinor(from), oldest) < 0 && semver.Compare(semver.MajorMinor(to), oldest) > 0
}
