package membership

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// leaverGrace is how long a leaving member has to read the response before its connections are closed.
const leaverGrace = time.Second

// memberKey is the context key of the calling member.
type memberKey struct{}

// WithMember returns a context that identifies the caller by its verified certificate. In-process calls have no member.
func WithMember(ctx context.Context, m types.Member) context.Context {
	return context.WithValue(ctx, memberKey{}, m)
}

func memberFrom(ctx context.Context) (types.Member, bool) {
	m, ok := ctx.Value(memberKey{}).(types.Member)
	return m, ok
}

// CheckNode rejects a caller that is not the given node, or was removed. It accepts all in-process calls.
func (ms *Manager) CheckNode(ctx context.Context, node string) error {
	m, ok := memberFrom(ctx)
	switch {
	case !ok:
		return nil
	case m.Role != types.RoleNode || m.ID != node:
		return errdefs.Deniedf("%s cannot act as node %.40q: a node can only act as itself", m, node)
	case ms.Denied(m):
		return errdefs.Deniedf("%s is no longer a member of the cluster; join again with a new token", m)
	}
	return nil
}

// Denied reports whether a member was removed from the cluster.
func (ms *Manager) Denied(m types.Member) bool {
	return ms.admission.members != nil && ms.admission.members.Denied(m, "")
}

// Revocations returns the revocation list, and a version that changes with it. It lists removed members whose certificates are unexpired.
func (ms *Manager) Revocations() (version string, all []types.Revocation) {
	if ms.admission.members == nil {
		return "", nil
	}
	return ms.admission.members.Refused()
}

// ClusterMember is a host that joined the cluster.
type ClusterMember struct {
	types.Member
	Name     string
	Version  string
	JoinedAt time.Time
	// ExpiresAt is when its newest certificate expires.
	ExpiresAt time.Time
	// KeyFingerprint is the hex SHA-256 of its public key.
	KeyFingerprint string
	// Ancestors is the chain of key IDs behind its join token. The last one created the token.
	Ancestors []string
	// LaunchID is the --id that it was launched with; 0 if it was not launched.
	LaunchID uint32
}

// ListMembers returns the hosts that joined, sorted by role and name. It excludes the server and its embedded node.
func (ms *Manager) ListMembers(ctx context.Context) ([]ClusterMember, error) {
	if !ms.admission.enabled() {
		return []ClusterMember{}, nil
	}
	all, err := ms.admission.members.Members(ctx)
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	out := make([]ClusterMember, 0, len(all))
	for _, m := range all {
		out = append(out, ClusterMember{
			Member: m.Member(), Name: m.Name, Version: m.Version, JoinedAt: m.JoinedAt, ExpiresAt: m.ExpiresAt(), KeyFingerprint: m.KeyFingerprint,
			Ancestors: m.Ancestors, LaunchID: m.LaunchID,
		})
	}
	slices.SortFunc(out, func(a, b ClusterMember) int {
		return cmp.Or(cmp.Compare(a.Role, b.Role), cmp.Compare(a.Name, b.Name))
	})
	return out, nil
}

// caller returns the calling member.
func (ms *Manager) caller(ctx context.Context) (types.Member, error) {
	if err := ms.admission.check(); err != nil {
		return types.Member{}, err
	}
	m, ok := memberFrom(ctx)
	if !ok {
		return m, errdefs.Deniedf("no member certificate was presented; join the cluster first")
	}
	return m, nil
}

// Renew issues a new certificate to the caller. Errors: ErrDenied if it was removed.
func (ms *Manager) Renew(ctx context.Context, req *clusterv1.RenewRequest) (*clusterv1.RenewResponse, error) {
	m, err := ms.caller(ctx)
	if err != nil {
		return nil, err
	}
	chain, cert, err := ms.admission.sign(req.GetCertificateRequest(), m)
	if err != nil {
		return nil, err
	}
	if _, err := ms.admission.members.RenewMember(ctx, m, cert.key, cert.record(), time.Now().UTC()); err != nil {
		return nil, fmt.Errorf("renew certificate of %s: %w", m, err)
	}
	ms.admission.renewals.done(m)
	ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "certificate renewed", slog.String("member", m.String()), slog.Time("expires", cert.expires))
	return &clusterv1.RenewResponse{
		Certificate: chain, Authority: ms.admission.authority.CertPEM(), Servers: ms.admission.gate.Servers(), ExpiresAt: timestamppb.New(cert.expires),
	}, nil
}

// issueTimeMargin is how much older than its member's JoinedAt a certificate may be. Certificate times are in whole seconds, and signing
// precedes the write of the record.
const issueTimeMargin = 5 * time.Second

// Readmit replaces a certificate that expired within the grace period with a new one for the same key. Errors: ErrDenied.
func (ms *Manager) Readmit(ctx context.Context, req *clusterv1.ReadmitRequest) (*clusterv1.ReadmitResponse, error) {
	resp, err := ms.readmit(ctx, req)
	if err != nil {
		ms.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "member not readmitted", cluster.ErrAttr(err))
		return nil, err
	}
	return resp, nil
}

func (ms *Manager) readmit(ctx context.Context, req *clusterv1.ReadmitRequest) (*clusterv1.ReadmitResponse, error) {
	if err := ms.admission.check(); err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	past, err := ms.admission.authority.ReadPast(req.GetCertificate(), req.GetCertificateRequest(), ms.admission.grace, now)
	if err != nil {
		return nil, err
	}
	m := past.Member
	kept, err := ms.admission.members.Member(ctx, m)
	recorded := err == nil
	switch {
	case err != nil && !errors.Is(err, errdefs.ErrNotFound):
		return nil, err
	case !recorded && !ms.issuedAfterBackup(past), ms.admission.members.Denied(m, past.Serial), past.IssuedAt.Add(issueTimeMargin).Before(kept.JoinedAt):
		return nil, errdefs.Deniedf("%s is no longer a member of the cluster; join again with a new token", m)
	}
	chain, cert, err := ms.admission.sign(req.GetCertificateRequest(), m)
	if err != nil {
		return nil, err
	}
	if recorded { // otherwise AdoptCaller creates the record, with the name that the member reports
		if _, err := ms.admission.members.RenewMember(ctx, m, cert.key, cert.record(), now); err != nil {
			return nil, err
		}
	}
	ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "member readmitted", slog.String("member", m.String()), slog.Time("expires", cert.expires))
	return &clusterv1.ReadmitResponse{
		Certificate: chain, Authority: ms.admission.authority.CertPEM(), Servers: ms.admission.gate.Servers(), ExpiresAt: timestamppb.New(cert.expires),
	}, nil
}

// Leave removes the caller from the cluster. For a node it deletes the node's records, and recovers its paused sandboxes from their
// replicas. Errors: ErrConflict if the node has other sandboxes, unless the request is forced.
func (ms *Manager) Leave(ctx context.Context, req *clusterv1.LeaveRequest) (*clusterv1.LeaveResponse, error) {
	m, err := ms.caller(ctx)
	if err != nil {
		return nil, err
	}
	if err := ms.leave(ctx, m, req.GetForce()); err != nil {
		return nil, err
	}
	return &clusterv1.LeaveResponse{}, nil
}

func (ms *Manager) leave(ctx context.Context, m types.Member, force bool) error {
	if m.Role == types.RoleNode && ms.cluster.Nodes.Has(types.NodeID(m.ID)) {
		return ms.admission.nodes.LeaveNode(ctx, types.NodeID(m.ID), force)
	}
	return ms.Remove(ctx, m)
}

// Remove removes a member from the cluster and closes its connections. It does nothing for a non-member, such as the embedded node of
// `cloister up`.
func (ms *Manager) Remove(ctx context.Context, m types.Member) error {
	if err := ms.removeMember(ctx, m); errors.Is(err, errdefs.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	if caller, ok := memberFrom(ctx); ok && caller == m {
		ms.admission.dropLater(m) // let it read the response
	} else if ms.admission.gate != nil {
		ms.admission.gate.Drop(m)
	}
	return nil
}

// removeMember revokes a member's certificates and frees its name.
func (ms *Manager) removeMember(ctx context.Context, m types.Member) error {
	if ms.admission.members == nil {
		return nil
	}
	gone, err := ms.admission.members.RemoveMember(ctx, m, time.Now().UTC())
	if err != nil {
		return fmt.Errorf("remove %s: %w", m, err)
	}
	ms.admission.renewals.forget(m)
	ms.presence.Remove(ctx, m)
	ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "member left", slog.String("member", m.String()), slog.String("name", gone.Name))
	ms.cluster.Emit(ctx, memberEvent("member_left", gone, fmt.Sprintf("%s %s left", gone.Role, gone.Name), nil))
	return nil
}

// dropLater closes a leaving member's connections after leaverGrace.
func (j *admission) dropLater(m types.Member) {
	select {
	case j.leavers <- m:
	default:
		j.gate.Drop(m)
	}
}

// Run closes the connections of leaving members and drives CA rotation until ctx is done.
func (ms *Manager) Run(ctx context.Context) {
	var replacing sync.WaitGroup
	if ms.admission.enabled() {
		replacing.Go(func() { ms.runRotation(ctx) })
	}
	defer replacing.Wait()
	for {
		var m types.Member
		select {
		case <-ctx.Done():
			return
		case m = <-ms.admission.leavers:
		}
		grace := time.NewTimer(leaverGrace)
		select {
		case <-ctx.Done():
			grace.Stop()
			return
		case <-grace.C:
			ms.admission.gate.Drop(m)
		}
	}
}

// Templates returns the templates from which the calling node can start sandboxes without the server, and the ceilings that bind them.
func (ms *Manager) Templates(ctx context.Context, req *clusterv1.TemplatesRequest) (*clusterv1.TemplatesResponse, error) {
	m, err := ms.caller(ctx)
	if err != nil {
		return nil, err
	}
	if m.Role != types.RoleNode {
		return nil, errdefs.Deniedf("only nodes can list templates: %s is not a node", m)
	}
	has := ms.cluster.Images.OnNode(types.NodeID(m.ID))
	all, err := ms.templates.Select(ctx, templates.UsingAny(has)...)
	if err != nil {
		return nil, fmt.Errorf("list templates for %s: %w", m, err)
	}
	reach := ms.cluster.Nodes.RecordOf(types.NodeID(m.ID)).Reach() // a node can claim any image
	all = slices.DeleteFunc(all, func(t types.Template) bool { return !templates.MayStore(reach, &t) })
	resp := &clusterv1.TemplatesResponse{}
	if resp.Ceilings, err = json.Marshal(ms.cluster.Ceilings.All()); err != nil {
		return nil, fmt.Errorf("encode outbound ceilings: %w", err)
	}
	sum := sha256.New()
	_, _ = sum.Write(resp.GetCeilings()) // never fails
	for _, t := range startable(all, has) {
		text, err := json.Marshal(t)
		if err != nil {
			return nil, fmt.Errorf("encode template %s: %w", t.ID, err)
		}
		_, _ = sum.Write(append(text, '\n')) // never fails
		resp.Templates = append(resp.Templates, text)
	}
	resp.Version = hex.EncodeToString(sum.Sum(nil))
	if resp.GetVersion() == req.GetVersion() {
		return &clusterv1.TemplatesResponse{Version: resp.GetVersion(), Same: true}, nil
	}
	return resp, nil
}

// startable returns the templates that have a tagged build among the given images and checkpoints, sorted by ID. It strips all other builds
// and tags.
func startable(all []types.Template, has map[string]struct{}) []types.Template {
	var out []types.Template
	for _, t := range all {
		t.Builds = slices.DeleteFunc(slices.Clone(t.Builds), func(b types.Build) bool {
			_, image := has[b.ImageDigest]
			_, checkpoint := has[b.ID]
			return b.State != types.BuildReady || !image || (b.Checkpoint != "" && !checkpoint)
		})
		t.Tags = maps.Clone(t.Tags)
		maps.DeleteFunc(t.Tags, func(_ string, at types.Tag) bool { _, ok := t.Build(at.BuildID); return !ok })
		t.Builds = slices.DeleteFunc(t.Builds, func(b types.Build) bool {
			return !slices.ContainsFunc(slices.Collect(maps.Values(t.Tags)), func(at types.Tag) bool { return at.BuildID == b.ID })
		})
		if len(t.Tags) > 0 {
			out = append(out, t)
		}
	}
	slices.SortFunc(out, func(a, b types.Template) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// NameOf returns the name that a member joined with, or "" if it is unknown.
func (ms *Manager) NameOf(ctx context.Context, m types.Member) string {
	if ms.admission.members == nil {
		return ""
	}
	known, err := ms.admission.members.Member(ctx, m)
	if err != nil && !errors.Is(err, errdefs.ErrNotFound) {
		ms.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "member name not read", slog.String("member", m.String()), cluster.ErrAttr(err))
	}
	return known.Name
}
