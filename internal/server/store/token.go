package store

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

const (
	// MaxTokenUses is the highest use limit of a token, because its record lists every use.
	MaxTokenUses = 1000
	// maxListedUses is the number of recent uses that an unlimited token's record lists.
	maxListedUses = 100
	// tokenRetention is how long an expired token remains listed.
	tokenRetention = 7 * 24 * time.Hour
)

// Token is a stored join token. It has the hash of the secret, never the secret itself.
type Token struct {
	ID   string     `json:"id"`
	Role types.Role `json:"role"`
	// Hash is the lower-case hex SHA-256 of the secret.
	Hash string `json:"hash"`
	// Uses is how many hosts the token can admit, or 0 for no limit. Used is how many it has admitted.
	Uses int `json:"uses"`
	Used int `json:"used"`
	// Replace lets a joining node replace a down node of the same name.
	Replace   bool      `json:"replace,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	ExpiresAt time.Time `json:"expires_at"`
	RevokedAt time.Time `json:"revoked_at,omitzero"`
	// Ancestors is the chain of ancestor key IDs, ending with the creator. It is empty if root created the token on the host.
	Ancestors []string `json:"made_by,omitempty"`
	// ByLaunchToken is set for a token that a host obtained by proving that it knows the launch token.
	ByLaunchToken bool `json:"by_phrase,omitempty"`
	// Projects are the only projects that its nodes may serve; empty for all.
	Projects types.Dedication `json:"projects,omitempty"`
	// UsedBy lists the admitted hosts: only the last 100 for an unlimited token.
	UsedBy []TokenUse `json:"used_by,omitempty"`
}

// TokenUse is one host that a token admitted.
type TokenUse struct {
	Member string `json:"member"`
	Name   string `json:"name"`
	// KeyFingerprint is the hex SHA-256 of the host's public key.
	KeyFingerprint string    `json:"key"`
	At             time.Time `json:"at"`
}

// Ended reports whether the token is revoked, expired or used up.
func (t *Token) Ended(now time.Time) bool {
	return !t.RevokedAt.IsZero() || !now.Before(t.ExpiresAt) || (t.Uses > 0 && t.Used >= t.Uses)
}

func (mr *MemberRecords) tokens() collection[Token] {
	return newCollection[Token](mr.client, "tokens", "join token")
}

// CreateToken stores a token, and deletes those that expired more than 7 days ago. Errors: ErrInvalid, ErrConflict if the ID is taken.
func (mr *MemberRecords) CreateToken(ctx context.Context, t Token) error {
	if err := checkName("token id", t.ID); err != nil {
		return err
	}
	if t.Hash == "" || !t.Role.Valid() || t.ExpiresAt.IsZero() || t.Uses < 0 || t.Uses > MaxTokenUses {
		return errdefs.Invalidf("join token %s: must have a hash, a role, an expiry time, and 0 to %d uses", t.ID, MaxTokenUses)
	}
	if _, err := mr.tokens().create(ctx, t.ID, t); err != nil {
		return err
	}
	all, _, err := mr.tokens().list(ctx)
	if err != nil {
		return err
	}
	for _, old := range all {
		if t.CreatedAt.Sub(old.Value.ExpiresAt) < tokenRetention {
			continue
		}
		if _, err := mr.tokens().remove(ctx, old.Name); err != nil && !errors.Is(err, errdefs.ErrNotFound) {
			return err
		}
	}
	return nil
}

// Tokens returns all tokens, the oldest first.
func (mr *MemberRecords) Tokens(ctx context.Context) ([]Token, error) {
	records, _, err := mr.tokens().list(ctx)
	if err != nil {
		return nil, err
	}
	return sortedByTime(records, func(t Token) time.Time { return t.CreatedAt }), nil
}

// RevokeToken revokes a token, and is idempotent. The hosts that it admitted remain members. Errors: ErrNotFound.
func (mr *MemberRecords) RevokeToken(ctx context.Context, id string, now time.Time) error {
	for range maxRetries {
		r, err := mr.tokens().get(ctx, id)
		if err != nil {
			return err
		}
		if !r.Value.RevokedAt.IsZero() {
			return nil
		}
		r.Value.RevokedAt = now
		if _, err := mr.tokens().swap(ctx, r, r.Value); !isConflict(err) {
			return err
		}
	}
	return mr.tokens().changed(id)
}

// Admission is a host's request to join.
type Admission struct {
	TokenID   string
	TokenHash string
	// Member has exactly one certificate.
	Member Member
}

// Admit stores a member and consumes one use of its token, in one transaction. A retry by the same host with the same key consumes nothing.
// Errors: ErrDenied for a bad token, ErrConflict if another member has the name or ID, ErrInvalid.
func (mr *MemberRecords) Admit(ctx context.Context, a Admission, now time.Time) (Member, error) {
	if err := a.Member.check(); err != nil {
		return Member{}, err
	}
	for range maxRetries {
		m, done, err := mr.tryAdmit(ctx, a, now)
		if err != nil || done {
			return m, err
		}
	}
	return Member{}, mr.tokens().changed(a.TokenID)
}

// CheckToken validates and returns an admission's token without consuming a use. Errors: ErrDenied, with the reason.
func (mr *MemberRecords) CheckToken(ctx context.Context, a Admission, now time.Time) (Token, error) {
	token, err := mr.tokenOf(ctx, a)
	if err != nil {
		return Token{}, err
	}
	old, err := orNone(mr.members().get(ctx, a.Member.key()))
	if err != nil {
		return Token{}, err
	}
	_, err = token.Value.use(a, isRejoin(a, old.Value), now)
	return token.Value, err
}

// isRejoin reports whether the joining host is already a member with the same key.
func isRejoin(a Admission, old Member) bool {
	return old.ID != "" && old.RemovedAt.IsZero() && old.KeyFingerprint == a.Member.KeyFingerprint
}

func (mr *MemberRecords) tokenOf(ctx context.Context, a Admission) (Record[Token], error) {
	if checkName("token id", a.TokenID) != nil {
		return Record[Token]{}, unknownToken(a.TokenID)
	}
	token, err := mr.tokens().get(ctx, a.TokenID)
	if errors.Is(err, errdefs.ErrNotFound) {
		return Record[Token]{}, unknownToken(a.TokenID)
	}
	return token, err
}

// tryAdmit makes one attempt. done is false after a concurrent change.
func (mr *MemberRecords) tryAdmit(ctx context.Context, a Admission, now time.Time) (m Member, done bool, err error) {
	token, err := mr.tokenOf(ctx, a)
	if err != nil {
		return m, false, err
	}
	old, err := orNone(mr.members().get(ctx, a.Member.key()))
	if err != nil {
		return m, false, err
	}
	name, err := orNone(mr.memberNames().get(ctx, a.Member.nameKey()))
	if err != nil {
		return m, false, err
	}
	used, m, err := decideAdmit(token.Value, old.Value, name.Value, a, now)
	if err != nil {
		return m, false, err
	}
	return mr.writeAdmission(ctx, m, []clientv3.Cmp{
		unchanged(mr.tokens().key(a.TokenID), token.Revision), unchanged(mr.members().key(m.key()), old.Revision),
		unchanged(mr.memberNames().key(m.nameKey()), name.Revision),
	}, used, old.Value)
}

func (mr *MemberRecords) writeAdmission(ctx context.Context, m Member, when []clientv3.Cmp, used Token, old Member) (Member, bool, error) {
	tokenText, err := mr.tokens().encode(used)
	if err != nil {
		return m, false, err
	}
	text, err := mr.members().encode(m)
	if err != nil {
		return m, false, err
	}
	nameText, err := mr.memberNames().encode(nameOwner{ID: m.ID})
	if err != nil {
		return m, false, err
	}
	then := []clientv3.Op{
		clientv3.OpPut(mr.tokens().key(used.ID), tokenText), clientv3.OpPut(mr.members().key(m.key()), text),
		clientv3.OpPut(mr.memberNames().key(m.nameKey()), nameText),
	}
	if old.Name != "" && old.Name != m.Name && old.RemovedAt.IsZero() {
		then = append(then, clientv3.OpDelete(mr.memberNames().key(old.nameKey())))
	}
	done, rev, err := commit(ctx, mr.client, when, then)
	if err != nil {
		return m, false, fmt.Errorf("admit %s: %w", m.Member(), err)
	}
	if done {
		mr.revocations.put(Record[Member]{Name: m.key(), Value: m, Revision: rev})
	}
	return m, done, nil
}

// orNone converts ErrNotFound to the zero record, whose revision 0 matches a missing key.
func orNone[T any](r Record[T], err error) (Record[T], error) {
	if errors.Is(err, errdefs.ErrNotFound) {
		return Record[T]{}, nil
	}
	return r, err
}

// decideAdmit returns the updated token and the member record. old and name are zero if they do not exist.
func decideAdmit(t Token, old Member, name nameOwner, a Admission, now time.Time) (Token, Member, error) {
	m := a.Member
	present := old.ID != "" && old.RemovedAt.IsZero()
	t, err := t.use(a, isRejoin(a, old), now)
	if err != nil {
		return t, m, err
	}
	if present && old.KeyFingerprint != m.KeyFingerprint {
		return t, m, errdefs.Conflictf("%s is already a member, with a different key; remove it from the cluster first, "+
			"or join with an empty data directory to get a new ID", m.Member())
	}
	if name.ID != "" && name.ID != m.ID {
		return t, m, errdefs.Conflictf("the name %q is already used by %s/%s; choose another with --node-name, or remove that member with `cloister %s rm %s`",
			m.Name, m.Role, name.ID, m.Role, name.ID)
	}
	m.Ancestors = t.Ancestors
	if len(t.Projects) > 0 {
		m.Projects = t.Projects
	}
	if present {
		m.JoinedAt, m.Ancestors, m.Projects = old.JoinedAt, old.Ancestors, old.Projects
	}
	return t, mergeCertificates(m, old, now), nil
}

// use returns the token after it has admitted the member. again means that the host is already a member with the same key.
func (t *Token) use(a Admission, again bool, now time.Time) (Token, error) {
	who := a.Member.Member().String()
	same := func(u TokenUse) bool { return u.Member == who && u.KeyFingerprint == a.Member.KeyFingerprint }
	switch {
	case subtle.ConstantTimeCompare([]byte(t.Hash), []byte(a.TokenHash)) != 1:
		return *t, errdefs.Deniedf("join token %s: its secret is wrong; check that the token was copied completely", t.ID)
	case !t.RevokedAt.IsZero():
		return *t, errdefs.Deniedf("join token %s was revoked on %s; create a new one with `cloister token create`", t.ID, t.RevokedAt.UTC().Format(time.DateTime))
	case !now.Before(t.ExpiresAt):
		return *t, errdefs.Deniedf("join token %s expired on %s; create a new one with `cloister token create`", t.ID, t.ExpiresAt.UTC().Format(time.DateTime))
	case t.Role != a.Member.Role:
		return *t, errdefs.Deniedf("join token %s is for a %s, not for a %s; create one with `cloister token create --role %s`", t.ID, t.Role, a.Member.Role, a.Member.Role)
	case again && slices.ContainsFunc(t.UsedBy, same):
		return *t, nil
	case t.Uses > 0 && t.Used >= t.Uses:
		return *t, errdefs.Deniedf("join token %s is used up: it admitted %s; create a new one with `cloister token create`", t.ID, t.describeUses())
	case again:
		return *t, nil // an existing member consumes no use
	}
	next := *t
	next.Used++
	next.UsedBy = append(slices.Clone(t.UsedBy), TokenUse{Member: who, Name: a.Member.Name, KeyFingerprint: a.Member.KeyFingerprint, At: now})
	if next.Uses == 0 && len(next.UsedBy) > maxListedUses {
		next.UsedBy = next.UsedBy[len(next.UsedBy)-maxListedUses:]
	}
	return next, nil
}

// describeUses describes the hosts that the token admitted.
func (t *Token) describeUses() string {
	last := t.UsedBy[len(t.UsedBy)-1]
	if len(t.UsedBy) == 1 {
		return fmt.Sprintf("%s (%s)", last.Member, last.Name)
	}
	return fmt.Sprintf("%d hosts, most recently %s (%s)", len(t.UsedBy), last.Member, last.Name)
}

func unknownToken(id string) error {
	return errdefs.Deniedf("join token %.40q does not exist in this cluster; create one with `cloister token create`", id)
}
