package v1

import (
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

func each[A, B any](in []A, f func(A) B) []B {
	out := make([]B, 0, len(in))
	for _, v := range in {
		out = append(out, f(v))
	}
	return out
}

func resourcesToWire(r types.Resources) client.Resources { return client.Resources(r) }

func statusToWire(s sandboxes.Status) client.Status {
	w := client.Status{
		Version: s.Version, StartedAt: s.StartedAt.UTC(), Ready: s.Ready, APIURL: s.APIURL, ProxyURL: s.ProxyURL, Domain: s.Domain,
		Nodes: make(map[string]int, len(s.Nodes)), Sandboxes: make(map[string]int, len(s.Sandboxes)), Templates: s.Templates, Frozen: s.Frozen,
		Capacity: resourcesToWire(s.Capacity), Allocated: resourcesToWire(s.Allocated), Outdated: outdatedToWire(s.Outdated),
	}
	if s.Project != "" {
		w.Project = s.Project.String()
	}
	if r := s.Room; r != nil {
		w.Room = &client.Room{Sandboxes: r.Sandboxes, Resources: resourcesToWire(r.Size), LimitedBy: r.LimitedBy}
	}
	if q := s.Waiting; q.ForCapacity+q.ForQuota > 0 {
		w.Waiting = &client.WaitingCreates{ForCapacity: q.ForCapacity, ForQuota: q.ForQuota, LongestSeconds: int64(q.Longest.Seconds())}
	}
	for state, n := range s.Nodes {
		w.Nodes[string(state)] = n
	}
	for state, n := range s.Sandboxes {
		w.Sandboxes[string(state)] = n
	}
	if s.Here != nil {
		w.SandboxesHere = make(map[string]int, len(s.Here))
		for state, n := range s.Here {
			w.SandboxesHere[string(state)] = n
		}
	}
	if s.Member != nil {
		m := s.Member()
		w.Member = &client.Membership{
			Role: string(m.Role), ID: m.ID, Name: m.Name, ClusterID: m.ClusterID, Servers: m.Servers, Connected: m.Connected,
			Refused: m.Rejection, CertificateExpiresAt: m.ExpiresAt.UTC(),
		}
	}
	return w
}

func sandboxToWire(b types.Sandbox, deleteAt time.Time) client.Sandbox {
	w := client.Sandbox{
		ID: string(b.ID), NodeID: string(b.NodeID), TemplateID: string(b.TemplateID), Template: b.TemplateName,
		Project: b.Project.String(), State: string(b.State), Reason: b.Reason, Generation: b.Generation, Resources: resourcesToWire(b.Resources),
		Metadata: b.Metadata, StartedAt: b.StartedAt, EndAt: b.EndAt, EndedAt: b.EndedAt, Secure: b.Secure,
		AllowInternet: b.HasInternet(), AutoPause: b.AutoPause, AutoResume: b.AutoResume, IdleTimeout: b.IdleTimeout,
		PausedAt: b.PausedAt, PausedKind: string(b.PausedKind), PausedBytes: b.PausedBytes, NetworkAddress: b.Address, Engine: string(b.Engine), Isolation: b.Isolation(),
		RecoveryPointAt: b.RecoveryPoint.At, RecoveredAt: b.RecoveredAt, RecoveredFrom: b.RecoveredFrom, Interrupted: b.Interrupted, DeleteAt: deleteAt,
		Cause: string(b.Cause), Frozen: b.Frozen(), Recoverable: b.AwaitsRecovery(), Damaged: b.Damaged,
		Loss: client.SandboxLoss{At: b.Loss.At, Cause: string(b.Loss.Cause), Message: b.Loss.Message},
	}
	if b.Egress != nil {
		w.Egress = egressToWire(b.Egress)
	}
	if len(b.Volumes) > 0 {
		w.Volumes = each(b.Volumes, mountToWire)
	}
	if b.AutoPause {
		w.AutoPauseKind = string(b.AutoPauseKind)
	}
	return w
}

func logToWire(e wire.LogEntry) client.LogEntry {
	return client.LogEntry{Time: e.Time, Level: e.Level, Logger: e.Logger, Message: e.Message, Fields: e.Fields}
}

func metricToWire(s sandboxes.Sample) client.Metric {
	return client.Metric{
		Time: s.Time, CPUCount: s.CPUCount, CPUUsedPercent: s.CPUUsedPercent, MemoryUsedBytes: s.MemoryUsedBytes,
		MemoryTotalBytes: s.MemoryTotalBytes, MemoryCacheBytes: s.MemoryCacheBytes, DiskUsedBytes: s.DiskUsedBytes,
		DiskTotalBytes: s.DiskTotalBytes, CPUWaitedSeconds: s.CPUWaitedSeconds,
	}
}

func keyToWire(k apikeys.Key) client.Key {
	return client.Key{
		ID: k.ID, Name: k.Name, Project: k.Project.String(), Hint: k.Hint, Role: string(k.Role), May: k.Permissions, MadeBy: k.Ancestors, User: k.User.Name,
		CreatedAt: k.CreatedAt, ExpiresAt: k.ExpiresAt, LastUsedAt: k.LastUsedAt,
	}
}

func descentToWire(d apikeys.Descendants) client.KeyDescendants {
	return client.KeyDescendants{Keys: each(d.Keys, keyToWire), Tokens: each(d.Tokens, tokenToWire), Members: each(d.Members, clusterMemberToWire), Access: each(d.Access, issuedToWire)}
}

func issuedToWire(one types.Issued) client.IssuedAccess {
	out := client.IssuedAccess{Kind: string(one.Kind), Name: one.Name, Detail: one.Detail}
	if one.Project != nil {
		out.Project = one.Project.String()
	}
	return out
}
