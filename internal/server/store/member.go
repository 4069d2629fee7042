package store

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// MemberRecords stores the hosts of the cluster, with their join tokens, certificates and leases.
type MemberRecords struct {
	*base
	revocations *revocations
}

// maxCertificates limits the unexpired certificates that are recorded per member. The newest are retained.
const maxCertificates = 16

var memberNamePattern = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?$`)

// Member is a host that joined in one role.
type Member struct {
	Role types.Role `json:"role"`
	ID   string     `json:"id"`
	// Name is unique among the current members of a role.
	Name string `json:"name"`
	// KeyFingerprint is the hex SHA-256 of its public key.
	KeyFingerprint string `json:"key"`
	// Certificates are its unexpired certificates, newest last.
	Certificates []Certificate `json:"certificates"`
	// Refused are the unexpired certificates from an earlier membership with the same ID. They are revoked.
	Refused  []Certificate `json:"refused,omitempty"`
	JoinedAt time.Time     `json:"joined_at"`
	Version  string        `json:"version"`
	// Address is the HOST:PORT at which other members reach it, or empty if it cannot be dialed.
	Address string `json:"address,omitempty"`
	// LinkedFrom is the address of its last link, and CopyAt that of the last host that was rejected as its copy.
	LinkedFrom string `json:"linked_from,omitempty"`
	CopyAt     string `json:"copy_at,omitempty"`
	// Ancestors is the chain of key IDs behind its join token. The last one created the token.
	Ancestors []string `json:"made_by,omitempty"`
	// LaunchID is the host's launch ID, unique among current members. It is 0 if the host was not launched.
	LaunchID uint32 `json:"number,omitempty"`
	// Projects are the only projects that a node may serve at its first registration. After that, its settings have the limit.
	Projects types.Dedication `json:"projects,omitempty"`
	// RemovedAt is set for a removed member. Its record remains until all its certificates have expired.
	RemovedAt time.Time `json:"removed_at,omitzero"`
	// SelfIssued marks the node of a removed server. That host renews the node's certificates itself, so the record is never pruned.
	SelfIssued bool `json:"self_issued,omitempty"`
}

// Certificate identifies a certificate that was issued to a member.
type Certificate struct {
	// Serial is the serial number in lower-case hex.
	Serial    string    `json:"serial"`
	ExpiresAt time.Time `json:"expires_at"`
	// Authority is the version of the CA bundle that was sent with it. It is empty in records from earlier versions.
	Authority string `json:"authority,omitempty"`
}

// nameOwner maps a member name to its ID.
type nameOwner struct {
	ID string `json:"id"`
}

// Member returns the member's identity.
func (m *Member) Member() types.Member { return types.Member{Role: m.Role, ID: m.ID} }

// ExpiresAt returns when its newest certificate expires.
func (m *Member) ExpiresAt() time.Time {
	if len(m.Certificates) == 0 {
		return time.Time{}
	}
	return m.Certificates[len(m.Certificates)-1].ExpiresAt
}

// Authority returns the version of the CA bundle that the member last received.
func (m *Member) Authority() string {
	if len(m.Certificates) == 0 {
		return ""
	}
	return m.Certificates[len(m.Certificates)-1].Authority
}

func (m *Member) key() string { return m.Member().String() }

func (m *Member) nameKey() string { return string(m.Role) + "/" + m.Name }

func (m *Member) check() error {
	if err := types.CheckMember(m.Member()); err != nil {
		return err
	}
	if err := CheckMemberName(m.Name); err != nil {
		return err
	}
	if m.KeyFingerprint == "" || len(m.Certificates) == 0 {
		return errdefs.Invalidf("%s: a key fingerprint and a certificate are required", m.Member())
	}
	return nil
}

// CheckMemberName validates the name of a member or server. Errors: ErrInvalid.
func CheckMemberName(name string) error {
	if !memberNamePattern.MatchString(name) {
		return errdefs.Invalidf("name %.80q: must be 1 to 63 letters, digits, '.', '_' and '-', starting and ending with a letter or digit", name)
	}
	return nil
}

// mergeCertificates returns m merged with the certificates of its previous record old, which may be zero.
func mergeCertificates(m, old Member, now time.Time) Member {
	if old.RemovedAt.IsZero() {
		m.Certificates, m.Refused = slices.Concat(old.Certificates, m.Certificates), old.Refused
	} else {
		m.Refused = slices.Concat(old.Refused, old.Certificates)
	}
	m.Certificates, m.Refused = unexpired(m.Certificates, now), unexpired(m.Refused, now)
	return m
}

// unexpired returns the newest unexpired certificates.
func unexpired(all []Certificate, now time.Time) []Certificate {
	out := slices.DeleteFunc(slices.Clone(all), func(c Certificate) bool { return !now.Before(c.ExpiresAt) })
	return out[max(0, len(out)-maxCertificates):]
}

func (mr *MemberRecords) members() collection[Member] {
	return newCollection[Member](mr.client, "members", "member")
}

func (mr *MemberRecords) memberNames() collection[nameOwner] {
	return newCollection[nameOwner](mr.client, "member-names", "name of a member")
}

// Member returns a member, even a recently removed one. Errors: ErrNotFound.
func (mr *MemberRecords) Member(ctx context.Context, m types.Member) (Member, error) {
	r, err := mr.members().get(ctx, m.String())
	return r.Value, err
}

// Members returns the current members, sorted by role and ID.
func (mr *MemberRecords) Members(ctx context.Context) ([]Member, error) {
	records, _, err := mr.members().list(ctx)
	if err != nil {
		return nil, err
	}
	return slices.DeleteFunc(values(records), func(m Member) bool { return !m.RemovedAt.IsZero() }), nil
}

// RenewMember records a member's new certificate and key fingerprint. Errors: ErrDenied if it is not a current member.
func (mr *MemberRecords) RenewMember(ctx context.Context, m types.Member, keyFingerprint string, c Certificate, now time.Time) (Member, error) {
	return mr.updateMember(ctx, m, func(old *Member) error {
		next := *old
		next.KeyFingerprint, next.Certificates = keyFingerprint, []Certificate{c}
		*old = mergeCertificates(next, *old, now)
		return nil
	})
}

// SetMemberOrigin records a member's LinkedFrom and CopyAt. Errors: ErrDenied if it is not a current member.
func (mr *MemberRecords) SetMemberOrigin(ctx context.Context, m types.Member, linkedFrom, copyAt string) error {
	_, err := mr.updateMember(ctx, m, func(old *Member) error {
		old.LinkedFrom, old.CopyAt = linkedFrom, copyAt
		return nil
	})
	return err
}

// updateMember updates a current member by compare-and-swap. change must not rename it.
func (mr *MemberRecords) updateMember(ctx context.Context, m types.Member, change func(*Member) error) (Member, error) {
	for range maxRetries {
		r, err := orNone(mr.members().get(ctx, m.String()))
		if err != nil {
			return Member{}, err
		}
		if r.Revision == 0 || !r.Value.RemovedAt.IsZero() {
			return Member{}, errdefs.Deniedf("%s is no longer a member of the cluster; join again with a new token", m)
		}
		next := r.Value
		if err := change(&next); err != nil {
			return Member{}, err
		}
		rev, err := mr.members().swap(ctx, r, next)
		if err == nil {
			mr.revocations.put(Record[Member]{Name: m.String(), Value: next, Revision: rev})
		}
		if !isConflict(err) {
			return next, err
		}
	}
	return Member{}, mr.members().changed(m.String())
}

// RemoveMember marks a member as removed, which revokes its certificates and frees its name. Errors: ErrNotFound if it is not a current
// member.
func (mr *MemberRecords) RemoveMember(ctx context.Context, m types.Member, now time.Time) (Member, error) {
	for range maxRetries {
		r, err := mr.members().get(ctx, m.String())
		if err != nil {
			return Member{}, err
		}
		next := r.Value
		if !next.RemovedAt.IsZero() {
			return Member{}, errdefs.NotFoundf("%s left the cluster on %s", m, next.RemovedAt.UTC().Format(time.DateTime))
		}
		next.RemovedAt = now
		text, err := mr.members().encode(next)
		if err != nil {
			return Member{}, err
		}
		done, rev, err := commit(ctx, mr.client, []clientv3.Cmp{unchanged(mr.members().key(r.Name), r.Revision)}, []clientv3.Op{
			clientv3.OpPut(mr.members().key(r.Name), text), clientv3.OpDelete(mr.memberNames().key(next.nameKey())),
		})
		if err != nil {
			return Member{}, fmt.Errorf("remove %s: %w", m, err)
		}
		if done {
			mr.revocations.put(Record[Member]{Name: r.Name, Value: next, Revision: rev})
			return next, nil
		}
	}
	return Member{}, mr.members().changed(m.String())
}

// PruneMembers deletes the removed members whose certificates have all expired.
func (mr *MemberRecords) PruneMembers(ctx context.Context, now time.Time) error {
	records, _, err := mr.members().list(ctx)
	if err != nil {
		return err
	}
	for _, r := range records {
		m := r.Value
		if m.RemovedAt.IsZero() || m.SelfIssued || len(unexpired(m.Certificates, now))+len(unexpired(m.Refused, now)) > 0 {
			continue
		}
		_, _, err := commit(ctx, mr.client, []clientv3.Cmp{unchanged(mr.members().key(r.Name), r.Revision)},
			[]clientv3.Op{clientv3.OpDelete(mr.members().key(r.Name))})
		if err != nil {
			return fmt.Errorf("delete the record of %s: %w", m.Member(), err)
		}
	}
	return nil
}

// Denied reports whether a certificate is revoked, because its member was removed or it is from an earlier membership. It reads memory
// only, so it can run on every handshake.
func (mr *MemberRecords) Denied(m types.Member, serial string) bool {
	return mr.revocations.denied(m, serial)
}

// Refused returns the revocation list, and a version that changes with it. The caller must not modify the list.
func (mr *MemberRecords) Refused() (version string, all []types.Revocation) {
	return mr.revocations.list()
}

// revocations is the in-memory revocation list. Local writes update it immediately, and the watch delivers them again later. The higher
// revision wins.
type revocations struct {
	mu      sync.RWMutex
	members map[string]Record[Member]
	// all and version cache the result of list. An empty version invalidates them.
	all     []types.Revocation
	version string
}

func newRevocations() *revocations { return &revocations{members: make(map[string]Record[Member])} }

func (r *revocations) watcher() Watcher[Member] {
	return Watcher[Member]{Reset: r.reset, Put: r.put, Delete: r.forget}
}

func (r *revocations) denied(m types.Member, serial string) bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	known, ok := r.members[m.String()]
	if !ok {
		return false
	}
	is := func(c Certificate) bool { return c.Serial == serial }
	return !known.Value.RemovedAt.IsZero() || slices.ContainsFunc(known.Value.Refused, is)
}

// list returns the revocation list and its version.
func (r *revocations) list() (version string, all []types.Revocation) {
	r.mu.RLock()
	version, all = r.version, r.all
	r.mu.RUnlock()
	if version != "" {
		return version, all
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	var newest int64
	r.all = nil
	for _, record := range r.members {
		m := &record.Value
		if !m.RemovedAt.IsZero() {
			r.all = append(r.all, types.Revocation{Member: m.Member()})
		}
		for _, c := range m.Refused {
			r.all = append(r.all, types.Revocation{Member: m.Member(), Serial: c.Serial})
		}
		if hasRevocation(m) {
			newest = max(newest, record.Revision)
		}
	}
	r.version = fmt.Sprintf("%d-%d", newest, len(r.all))
	return r.version, r.all
}

// hasRevocation reports whether a member or any of its certificates is revoked.
func hasRevocation(m *Member) bool { return !m.RemovedAt.IsZero() || len(m.Refused) > 0 }

// reset replaces everything up to revision.
func (r *revocations) reset(records []Record[Member], revision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.version = ""
	for name, known := range r.members {
		if known.Revision <= revision {
			delete(r.members, name)
		}
	}
	for _, record := range records {
		r.apply(record)
	}
}

func (r *revocations) put(record Record[Member]) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.apply(record)
}

// apply stores a record unless a newer revision is known. It requires mu.
func (r *revocations) apply(record Record[Member]) {
	known := r.members[record.Name]
	if known.Revision > record.Revision {
		return
	}
	r.members[record.Name] = record
	if hasRevocation(&known.Value) || hasRevocation(&record.Value) {
		r.version = ""
	}
}

func (r *revocations) forget(name string, revision int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.members[name].Revision < revision {
		delete(r.members, name)
		r.version = ""
	}
}

// loadMembers loads the revocation list, so that it is enforced before Run.
func (mr *MemberRecords) loadMembers(ctx context.Context) error {
	records, rev, err := mr.members().list(ctx)
	if err != nil {
		return err
	}
	mr.revocations.reset(records, rev)
	return nil
}

// pruneEvery is the interval for pruning removed members.
const pruneEvery = time.Hour

// followMembers updates the revocation list from the watch, and prunes removed members, until ctx is done.
func (mr *MemberRecords) followMembers(ctx context.Context) error {
	tick := time.NewTicker(pruneEvery)
	defer tick.Stop()
	watched := make(chan error, 1)
	go func() { watched <- watch(ctx, mr.members(), mr.revocations.watcher()) }()
	for {
		select {
		case err := <-watched:
			return err
		case now := <-tick.C:
			if err := mr.PruneMembers(ctx, now); err != nil && ctx.Err() == nil {
				mr.log.WarnContext(ctx, "records of removed members not pruned", slog.Any("err", err))
			}
		}
	}
}
