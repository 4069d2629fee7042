package servers

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// promoteAfter is how long a learner must have been ready before it becomes a voter.
const promoteAfter = 2 * time.Second

// countVoters returns the number of voters, and of those that respond.
func countVoters(all []Status) (voters, reachable int) {
	for i := range all {
		if s := &all[i]; s.votes() {
			if voters++; s.State != StateUnreachable {
				reachable++
			}
		}
	}
	return voters, reachable
}

func quorum(voters int) int { return voters/2 + 1 }

func faultTolerance(all []Status) int {
	voters, reachable := countVoters(all)
	return max(0, reachable-quorum(voters))
}

// promotions returns the learners to promote, so that the number of voters becomes odd. An even number tolerates no more failures than the
// odd one below it, and has more servers that can fail.
func promotions(all []Status, now time.Time) []Status {
	ready := slices.DeleteFunc(slices.Clone(all), func(s Status) bool {
		return s.votes() || s.State != StateReady || now.Sub(s.ReadySince) < promoteAfter
	})
	slices.SortStableFunc(ready, func(a, b Status) int { return a.JoinedAt.Compare(b.JoinedAt) })
	voters, _ := countVoters(all)
	if needed := 1 + voters%2; len(ready) >= needed {
		return ready[:needed]
	}
	return nil
}

// checkRemoval returns ErrConflict if the other servers would have no quorum without a server.
func checkRemoval(all []Status, gone *Status) error {
	rest := slices.DeleteFunc(slices.Clone(all), func(s Status) bool { return s.ID == gone.ID })
	voters, reachable := countVoters(rest)
	switch {
	case voters == 0:
		return errdefs.Conflictf("server %s is the only voter, so the cluster cannot work without it: first join servers until there are three", gone.Name)
	case reachable < quorum(voters):
		return errdefs.Conflictf("without server %s the cluster would lose its quorum: first start or remove the unreachable servers", gone.Name)
	case gone.Role == RoleLeader:
		return errdefs.WithCode(errdefs.CodeIsLeader, errdefs.Conflictf("server %s is the leader: run `cloister server step-down` first", gone.Name))
	}
	return nil
}

// successor returns the standby that should become the leader: the one with an ID or name, or else the most current one. Errors:
// ErrNotFound, ErrConflict.
func successor(all []Status, idOrName string) (Status, error) {
	if idOrName != "" {
		s, err := find(all, idOrName)
		if err == nil && s.Role == RoleLeader {
			err = errdefs.Conflictf("server %s is already the leader", s.Name)
		}
		if err == nil && (s.Role != RoleStandby || s.State != StateReady) {
			err = errdefs.Conflictf("server %s is a %s and is %s: only a ready standby can become the leader", s.Name, s.Role, s.State)
		}
		return s, err
	}
	ready := slices.DeleteFunc(slices.Clone(all), func(s Status) bool { return s.Role != RoleStandby || s.State != StateReady })
	if len(ready) == 0 {
		return Status{}, errdefs.Conflictf("no standby is ready to become the leader: a failover needs three servers; see `cloister server ls`")
	}
	return slices.MinFunc(ready, func(a, b Status) int { return cmp.Compare(a.Lag, b.Lag) }), nil
}

func warnings(all []Status) (out []string) {
	voters, _ := countVoters(all)
	switch {
	case voters == 1 && len(all) > 1:
		out = append(out, "the cluster has no failover until three servers have joined and are ready")
	case voters == 2:
		out = append(out, "the cluster has two voters and stops if either fails: join a third server")
	}
	leader := all[max(0, slices.IndexFunc(all, func(s Status) bool { return s.Role == RoleLeader }))]
	for i := range all {
		s := &all[i]
		if s.portClosed {
			out = append(out, fmt.Sprintf("server %s runs, but the leader cannot connect to %s: check its firewall and its cluster-advertise", s.Name, s.Address))
		} else if s.State == StateUnreachable {
			out = append(out, fmt.Sprintf("server %s is unreachable: start it, run `cloister doctor` on it if that fails, or remove it with `cloister server rm %[1]s`", s.Name))
		}
		if differs := differences(s.Settings, leader.Settings); len(differs) > 0 {
			out = append(out, fmt.Sprintf("server %s has other settings than the leader: %s", s.Name, strings.Join(differs, "; ")))
		}
	}
	return out
}

// MayLead returns ErrConflict if a server's overlay-range differs from that of a majority of the voters. As the leader, it would take away
// the addresses of all networks.
func MayLead(all []Status, own map[string]string) error {
	const setting = "overlay-range"
	voters, _ := countVoters(all)
	votes := make(map[string]int)
	for i := range all {
		if value := all[i].Settings[setting]; all[i].votes() && value != own[setting] {
			if votes[value]++; voters > 1 && votes[value] >= quorum(voters) {
				return errdefs.Conflictf("%s is %s on this server, but %s on most others", setting, own[setting], value)
			}
		}
	}
	return nil
}

// Leaderless returns the overview of servers that have no leader.
func Leaderless(all []Status) Overview {
	voters, _ := countVoters(all)
	return Overview{Servers: all, Warnings: []string{fmt.Sprintf("the servers have no leader, because fewer than %d of the %d voters are connected: start the others; "+
		"if they are lost, run `cloister server recover`", quorum(voters), voters)}}
}
