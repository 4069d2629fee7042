package servers

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// randomServers returns a leader and up to four other servers in any role and state.
func randomServers(rng *rand.Rand, now time.Time) []Status {
	all := []Status{{Server: types.Server{ID: "0", Address: "0"}, Role: RoleLeader, State: StateReady}}
	for i := range rng.IntN(types.MaxServers) {
		id := strconv.Itoa(i + 1)
		all = append(all, Status{
			Server: types.Server{ID: id, Address: id}, Role: []Role{RoleStandby, RoleLearner}[rng.IntN(2)],
			State:      []State{StateReady, StateReady, StateSyncing, StateUnreachable}[rng.IntN(4)],
			ReadySince: now.Add(-time.Duration(rng.IntN(3)) * promoteAfter), LastSeenAt: now.Add(-time.Duration(rng.IntN(1000))), Lag: rng.Int64N(10),
		})
	}
	return all
}

func eachCluster(t *testing.T, check func(all []Status, now time.Time) (ok bool)) {
	t.Helper()
	rng, now := rand.New(rand.NewPCG(1, 2)), time.Unix(1_800_000_000, 0)
	for range 2000 {
		if all := randomServers(rng, now); !check(slices.Clone(all), now) {
			t.Fatalf("for %+v", all)
		}
	}
}

func TestPromotionsMakeVotersOddAndLoseNoTolerance(t *testing.T) {
	promoted := 0
	eachCluster(t, func(all []Status, now time.Time) bool {
		before, chosen := faultTolerance(all), promotions(all, now)
		for _, s := range chosen {
			if s.votes() || s.State != StateReady || s.ReadySince.Equal(now) {
				return false
			}
			all[slices.IndexFunc(all, func(o Status) bool { return o.ID == s.ID })].Role = RoleStandby
			promoted++
		}
		voters, _ := countVoters(all)
		return len(chosen) == 0 || voters%2 == 1 && faultTolerance(all) >= before
	})
	if promoted == 0 {
		t.Error("no learner was ever promoted")
	}
}

func TestRemovalKeepsLeaderAndQuorum(t *testing.T) {
	eachCluster(t, func(all []Status, _ time.Time) bool {
		for i := range all {
			voters, reachable := countVoters(slices.Delete(slices.Clone(all), i, i+1))
			if allowed := checkRemoval(all, &all[i]) == nil; allowed != (i > 0 && 2*reachable > voters) {
				return false
			}
		}
		return true
	})
}

func TestSuccessorIsTheMostCurrentReadyStandby(t *testing.T) {
	eachCluster(t, func(all []Status, _ time.Time) bool {
		next, err := successor(all, "")
		better := slices.ContainsFunc(all, func(s Status) bool {
			return s.Role == RoleStandby && s.State == StateReady && (err != nil || s.Lag < next.Lag)
		})
		return !better && (err != nil || next.Role == RoleStandby && next.State == StateReady)
	})
}

// A mirrored audit record is on a majority of the voters, so that one of them is in the next leader's quorum.
func TestMirrorReachesAMajority(t *testing.T) {
	m := &mirror{}
	eachCluster(t, func(all []Status, _ time.Time) bool {
		m.choose(all)
		copies, possible := 1, 1
		for _, s := range all {
			if s.Role == RoleStandby && s.State == StateReady {
				if possible++; slices.Contains(m.targets, s.Address) {
					copies++
				}
			}
		}
		voters, _ := countVoters(all)
		return m.known == (2*possible > voters) && (!m.known || copies == quorum(voters) && len(m.targets) == copies-1)
	})
}
