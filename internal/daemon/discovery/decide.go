package discovery

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/rpc/gossip"
)

// Decision is a launched host's next step.
type Decision struct {
	// Create is true if the host should create the cluster.
	Create bool
	// Servers are the HOST:PORT addresses at which the host can join. It is empty until a server is known.
	Servers []string
	// Status describes what the host is waiting for.
	Status string
}

// Decide returns the next step of a host that is not in a cluster yet, from its name, its peers and the state of its targets. If patient is
// true, other hosts may still respond. It returns ErrConflict if another host has the same number or name, or if there are two
// clusters.
func Decide(r *Record, name string, peers []gossip.Peer, targets []gossip.Target, patient bool) (Decision, error) {
	v, err := existingCluster(r, name, peers)
	if err != nil || len(v.Servers) > 0 {
		return v, err
	}
	untried := slices.ContainsFunc(targets, func(t gossip.Target) bool { return !t.Tried || !t.Reached && !t.Self && patient })
	listening := patient && r.Servers != 1 // see watchFounder
	switch creator := creatorOf(r, peers); {
	case creator != r.Number:
		v.Status = waitStatus(r, creator, peers, targets)
	case untried || listening:
		v.Status = fmt.Sprintf("host %d is checking its targets for an existing cluster", r.Number)
	default:
		v.Create = true
	}
	return v, nil
}

// creatorOf returns the lowest launch ID among the online hosts that may create the cluster, or else that of host 1.
func creatorOf(r *Record, peers []gossip.Peer) uint32 {
	var candidates []uint32
	if r.Creates || r.Number == Founder {
		candidates = append(candidates, r.Number)
	}
	for _, p := range peers {
		if p.Online && p.Machine != r.Machine && (p.Creates || p.Number == Founder) {
			candidates = append(candidates, p.Number)
		}
	}
	if len(candidates) == 0 {
		return Founder
	}
	return slices.Min(candidates)
}

// existingCluster returns the servers of the existing cluster, from its members' signed notices.
func existingCluster(r *Record, name string, peers []gossip.Peer) (Decision, error) {
	clusters := make(map[string]gossip.Peer)
	var v Decision
	for _, p := range peers {
		if !p.Online {
			continue // it may have left; the server decides
		}
		if err := checkConflict(r, name, &p); err != nil {
			return v, err
		}
		if len(p.Servers) > 0 && p.Signed {
			clusters[p.ClusterID] = p
			v.Servers = append(v.Servers, p.Servers...)
		}
	}
	slices.Sort(v.Servers)
	v.Servers = slices.Compact(v.Servers)
	if len(clusters) < 2 {
		return v, nil
	}
	var all []string
	for id, p := range clusters {
		all = append(all, fmt.Sprintf("%.8s on host %s", id, p.Name))
	}
	slices.Sort(all)
	return v, errdefs.Conflictf("hosts with this token created %d clusters: %s; run `cloister reset` to delete the extra one", len(all), strings.Join(all, ", "))
}

// checkConflict returns an error if this host and p cannot be in the same cluster. Between two waiting hosts, the one that was launched first wins.
// The server checks the names of members.
func checkConflict(r *Record, name string, p *gossip.Peer) error {
	first := cmp.Or(p.LaunchedAt.Compare(r.LaunchedAt), cmp.Compare(p.Machine, r.Machine)) < 0
	switch {
	case p.Machine == r.Machine || !p.Signed && !first:
		return nil
	case p.Number == r.Number:
		return errdefs.Conflictf("host %s at %s already has ID %d: launch this host with another --id", p.Name, p.Address, r.Number)
	case p.Name == name && !p.Signed:
		return errdefs.Conflictf("host %d at %s already has the name %s: launch this host with another --node-name", p.Number, p.Address, name)
	}
	return nil
}

// waitStatus describes what the host is waiting for and which peers it has found.
func waitStatus(r *Record, creator uint32, peers []gossip.Peer, targets []gossip.Target) string {
	advice := "; to start without host 1, launch another of the first hosts with --create"
	text := fmt.Sprintf("host %d is waiting for host %d to create the cluster", r.Number, Founder)
	var met, silent, strange []string
	for _, p := range peers {
		if p.Online {
			met = append(met, fmt.Sprintf("%d (%s)", p.Number, p.Name))
		}
		if p.Number == creator && p.Online {
			advice = ""
			text = fmt.Sprintf("host %d is waiting for host %d (%s), which is about to create the cluster", r.Number, creator, p.Name)
		}
	}
	for _, t := range targets {
		if errors.Is(t.Err, errdefs.ErrDenied) {
			strange = append(strange, t.Host)
		} else if t.Tried && !t.Reached && !t.Self {
			silent = append(silent, t.Host)
		}
	}
	if len(met) > 0 {
		text += "; found hosts " + strings.Join(met, ", ")
	}
	if len(silent) > 0 {
		text += "; no response yet from " + strings.Join(silent, ", ")
	}
	if len(strange) > 0 {
		text += "; launched with another token: " + strings.Join(strange, ", ")
	}
	return text + advice
}
