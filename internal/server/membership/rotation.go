package membership

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// rotatable is the part of an Authority that supports CA rotation. auth.Ring describes the stages.
type rotatable interface {
	// Version identifies the current CertPEM, and VersionOf an earlier one. Expires and Fingerprint describe the signing CA.
	Version() string
	VersionOf(certPEM []byte) string
	Expires() time.Time
	Fingerprint() string
	// Advance starts a rotation or moves it to the next stage. It does nothing if the current stage is not from.
	Stage() types.CAStage
	Advance(ctx context.Context, from types.CAStage) (types.CAStage, error)
}

const (
	// rotationPoll is the polling interval of a rotation. The rotation advances after all members were ready readyChecks times in a row,
	// because a response with a certificate may still be in flight.
	rotationPoll = 2 * time.Second
	readyChecks  = 3
	// rotateBefore is how long before its expiry the CA is rotated automatically.
	rotateBefore = 365 * 24 * time.Hour
)

// renewals is the certificate state of members since the server started.
type renewals struct {
	mu sync.Mutex
	// forced has the members that must renew immediately. trust has the CA version that each member last reported.
	forced map[types.Member]bool
	trust  map[types.Member]string
	// skipOffline means that the rotation does not wait for offline members.
	skipOffline bool
}

func (r *renewals) done(m types.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.forced, m)
}

// forget deletes the state of a removed member.
func (r *renewals) forget(m types.Member) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.forced, m)
	delete(r.trust, m)
}

// CheckCertificate tells a member whether to renew its certificate now.
func (ms *Manager) CheckCertificate(ctx context.Context, req *clusterv1.CheckCertificateRequest) (*clusterv1.CheckCertificateResponse, error) {
	m, err := ms.caller(ctx)
	if err != nil {
		return nil, err
	}
	var keys [][]byte
	if len(req.GetLaunchSum()) > 0 && ms.admission.auth != nil {
		keys = ms.admission.auth.Ring(m, req.GetLaunchSum())
	}
	version, r := ms.admission.authority.VersionOf(req.GetAuthority()), &ms.admission.renewals
	r.mu.Lock()
	defer r.mu.Unlock()
	r.trust[m] = version
	return &clusterv1.CheckCertificateResponse{Renew: r.forced[m] || version != ms.admission.authority.Version(), LaunchKeys: keys}, nil
}

// RenewCertificates makes members renew their certificates immediately, over their existing links. who selects them by name, ID or ROLE/ID.
// If it is empty, all members and the server renew. Errors: ErrNotFound.
func (ms *Manager) RenewCertificates(ctx context.Context, who []string) error {
	if err := ms.admission.check(); err != nil {
		return err
	}
	all, err := ms.admission.members.Members(ctx)
	if err != nil {
		return fmt.Errorf("list members: %w", err)
	}
	own, _ := ms.admission.gate.Own()
	server, asked := len(who) == 0, []types.Member{}
	for i := range all {
		if len(who) == 0 {
			asked = append(asked, all[i].Member())
		}
	}
	for _, name := range who {
		i := slices.IndexFunc(all, func(m store.Member) bool { return name == m.Name || name == m.ID || name == m.Member().String() })
		switch {
		case i >= 0:
			asked = append(asked, all[i].Member())
		case name == own.ID || name == own.String() || name == string(types.RoleServer):
			server = true
		default:
			return errdefs.NotFoundf("%.80q is not a member of the cluster; `cloister cert ls` lists the members", name)
		}
	}
	r := &ms.admission.renewals
	r.mu.Lock()
	for _, m := range asked {
		r.forced[m] = true
	}
	r.mu.Unlock()
	if server {
		return ms.admission.gate.Renew()
	}
	return nil
}

// RotateAuthority starts a CA rotation, which proceeds automatically and survives restarts. With finish, a rotation in progress stops
// waiting for offline members, which must then join again.
func (ms *Manager) RotateAuthority(ctx context.Context, finish bool) error {
	if err := ms.admission.check(); err != nil {
		return err
	}
	r := &ms.admission.renewals
	r.mu.Lock()
	r.skipOffline = finish
	r.mu.Unlock()
	if ms.admission.authority.Stage() != types.CAStable {
		return nil // already in progress
	}
	if finish {
		return errdefs.Conflictf("no CA rotation is in progress; start one with `cloister cert rotate`")
	}
	return ms.advance(ctx, types.CAStable)
}

// runRotation advances CA rotations whenever all members are ready, until ctx is done.
func (ms *Manager) runRotation(ctx context.Context) {
	tick := time.NewTicker(rotationPoll)
	defer tick.Stop()
	settled := 0
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		stage := ms.admission.authority.Stage()
		if stage == types.CAStable && time.Until(ms.admission.authority.Expires()) > rotateBefore {
			settled = 0
			continue
		}
		waiting, err := ms.blockingMembers(ctx)
		if settled++; err != nil || len(waiting) > 0 {
			settled = 0
		}
		if settled >= readyChecks {
			err, settled = ms.advance(ctx, stage), 0
		}
		if err != nil && ctx.Err() == nil {
			ms.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "CA rotation did not advance", cluster.ErrAttr(err))
		}
	}
}

// advance moves the rotation to its next stage and renews the server's certificate. The last stage revokes earlier join tokens, because they
// pin the old CA.
func (ms *Manager) advance(ctx context.Context, from types.CAStage) error {
	stage, err := ms.admission.authority.Advance(ctx, from)
	if err != nil {
		return err
	}
	advancedAt := time.Now()
	text := map[types.CAStage]string{
		types.CASpreading: "the new CA is being distributed; members trust both the old and the new CA",
		types.CARenewing:  "members are renewing their certificates with the new CA; the old CA is trusted until all have renewed",
		types.CAStable:    "CA rotation is complete; only the new CA is trusted",
	}[stage]
	ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "CA rotation advanced", slog.String("stage", string(stage)), slog.String("fingerprint", ms.admission.authority.Fingerprint()))
	ms.cluster.Emit(ctx, cluster.Event{Type: "authority_changed", Message: text, Fields: map[string]string{"stage": string(stage), "fingerprint": ms.admission.authority.Fingerprint()}})
	if err := ms.admission.gate.Renew(); err != nil || stage != types.CAStable {
		return err
	}
	tokens, err := ms.ListTokens(ctx)
	for _, t := range tokens {
		if t.State == TokenValid && t.CreatedAt.Before(advancedAt) && err == nil {
			err = ms.RevokeToken(ctx, t.ID)
		}
	}
	return err
}

// blockingMembers returns the members that block the next stage. While the new CA is distributed, only connected members do, because the server
// still presents a certificate of the old CA. After that, every member that could reconnect without a token does.
func (ms *Manager) blockingMembers(ctx context.Context) ([]store.Member, error) {
	stage, version := ms.admission.authority.Stage(), ms.admission.authority.Version()
	if stage == types.CAStable {
		return nil, nil
	}
	all, err := ms.admission.members.Members(ctx)
	if err != nil {
		return nil, fmt.Errorf("list members: %w", err)
	}
	r, now := &ms.admission.renewals, time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(all, func(m store.Member) bool {
		said, says := r.trust[m.Member()]
		ready := m.Authority() == version && (!says || said == version)
		away := !ms.admission.gate.Connected(m.Member())
		return ready || away && (stage == types.CASpreading || r.skipOffline) || now.After(m.ExpiresAt().Add(ms.admission.grace))
	}), nil
}

// Certificates describes the cluster's certificates.
type Certificates struct {
	// Stage is the stage of the CA rotation. Waiting has the names of the members that block the next one.
	Stage   types.CAStage
	Waiting []string
	All     []Certificate
}

// Certificate describes the certificate of the CA, the server or a member.
type Certificate struct {
	// Role is "authority" or a member role.
	Role, ID, Name string
	ExpiresAt      time.Time
	// Warning explains an overdue renewal. It is empty while automatic renewal is on schedule.
	Warning string
}

// Certificates returns the certificates of the CA and the server, then those of the members by role and name. The result is empty if
// joining is disabled.
func (ms *Manager) Certificates(ctx context.Context) (Certificates, error) {
	if !ms.admission.enabled() {
		return Certificates{}, nil
	}
	members, err := ms.ListMembers(ctx)
	if err != nil {
		return Certificates{}, err
	}
	waiting, err := ms.blockingMembers(ctx)
	if err != nil {
		return Certificates{}, err
	}
	authority, out := ms.admission.authority, Certificates{Stage: ms.admission.authority.Stage()}
	for i := range waiting {
		out.Waiting = append(out.Waiting, waiting[i].Name)
	}
	own, until := ms.admission.gate.Own()
	out.All = []Certificate{
		{Role: "authority", ID: authority.Fingerprint()[:12], Name: authority.ClusterID(), ExpiresAt: authority.Expires()},
		{Role: string(own.Role), ID: own.ID, Name: string(own.Role), ExpiresAt: until},
	}
	now := time.Now()
	for i := range out.All {
		out.All[i].Warning = expiryWarning(out.All[i].ExpiresAt, now, map[bool]time.Duration{true: rotateBefore, false: ms.admission.ttl / overdueFraction}[i == 0], "")
	}
	for i := range members {
		m := &members[i]
		remedy := "the host renews it automatically when it is reachable"
		if now.After(m.ExpiresAt.Add(ms.admission.grace)) {
			remedy = "the host must join again with a new token"
		} else if !ms.admission.gate.Connected(m.Member) {
			remedy = "the host is not connected; it renews automatically if it reconnects before " + m.ExpiresAt.Add(ms.admission.grace).UTC().Format(time.DateTime) + ", and must join again after that"
		}
		out.All = append(out.All, Certificate{
			Role: string(m.Role), ID: m.ID, Name: m.Name, ExpiresAt: m.ExpiresAt, Warning: expiryWarning(m.ExpiresAt, now, ms.admission.ttl/overdueFraction, remedy),
		})
	}
	return out, nil
}

// overdueFraction defines an overdue renewal: less than 1/overdueFraction of the certificate's lifetime remains.
const overdueFraction = 4

// expiryWarning returns a warning if a certificate has expired or expires within late.
func expiryWarning(expires, now time.Time, late time.Duration, remedy string) string {
	left := expires.Sub(now)
	if left > late {
		return ""
	}
	text := "expires in " + left.Round(time.Minute).String() + " and was not renewed"
	if left <= 0 {
		text = "has expired"
	}
	return strings.TrimSuffix(text+": "+remedy, ": ")
}
