package store

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	etcdtypes "go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	etcderrors "go.etcd.io/etcd/server/v3/etcdserver/errors"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// ServerRecords stores the records of several servers, and changes etcd's membership. A single server has no record.
type ServerRecords struct {
	*base
	raft    *etcdserver.EtcdServer
	servers collection[types.Server]
}

// RaftMember is a member of etcd.
type RaftMember struct {
	ID uint64
	// Address is the HOST:PORT of its store port.
	Address string
	// Voter is false for a learner, which only receives the data. Started is false until it has run once.
	Voter, Started bool
}

// Servers returns all servers in order of ID.
func (sr *ServerRecords) Servers(ctx context.Context) ([]types.Server, error) {
	records, _, err := sr.servers.list(ctx)
	return values(records), err
}

// RaftMembers returns etcd's members. It reads memory only.
func (sr *ServerRecords) RaftMembers() []RaftMember {
	var out []RaftMember
	for _, m := range sr.raft.Cluster().Members() {
		out = append(out, RaftMember{ID: uint64(m.ID), Address: strings.TrimPrefix(m.PeerURLs[0], "https://"), Voter: !m.IsLearner, Started: m.IsStarted()})
	}
	return out
}

// InitialMembers returns the PeerFile.Members of a server that is about to start for the first time.
func (sr *ServerRecords) InitialMembers(joiner types.Server) string {
	var all []string
	for _, m := range sr.raft.Cluster().Members() {
		name := strconv.FormatUint(uint64(m.ID), 16)
		if uint64(m.ID) == joiner.RaftID {
			name = joiner.ID
		}
		all = append(all, name+"="+m.PeerURLs[0])
	}
	return strings.Join(all, ",")
}

// AddServer adds a server as a learner and consumes a use of its token. It returns the stored record. Errors: ErrDenied for a bad token,
// ErrUnavailable if too few servers are healthy.
func (s *Store) AddServer(ctx context.Context, joiner types.Server, a Admission, now time.Time) (types.Server, error) {
	token, err := s.tokenOf(ctx, a)
	if err != nil {
		return joiner, err
	}
	used, err := token.Value.useForServer(a, now)
	if err != nil {
		return joiner, err
	}
	member := membership.NewMemberAsLearner("", etcdtypes.URLs{peerURL(joiner.StoreAddress)}, joiner.ID, &now)
	joiner.RaftID = uint64(member.ID)
	record, recordErr := s.servers.encode(joiner)
	tokenText, err := s.tokens().encode(used)
	if err = errors.Join(recordErr, err); err != nil {
		return joiner, err
	}
	if err := s.reconfigure(ctx, func(ctx context.Context) ([]*membership.Member, error) { return s.raft.AddMember(ctx, *member) }); err != nil {
		return joiner, err
	}
	// The leader removes a learner that has no record.
	done, _, err := commit(ctx, s.client, []clientv3.Cmp{unchanged(s.tokens().key(a.TokenID), token.Revision)},
		[]clientv3.Op{clientv3.OpPut(s.tokens().key(a.TokenID), tokenText), clientv3.OpPut(s.servers.key(joiner.ID), record)})
	if err == nil && !done {
		err = s.tokens().changed(a.TokenID)
	}
	if err == nil && s.Denied(types.Member{Role: types.RoleNode, ID: string(joiner.Node)}, "") {
		err = s.ForgetNodeOf(ctx, joiner)
	}
	return joiner, err
}

// CheckServerToken validates and returns the token of a joining server without consuming a use. Errors: ErrDenied.
func (mr *MemberRecords) CheckServerToken(ctx context.Context, a Admission, now time.Time) (Token, error) {
	token, err := mr.tokenOf(ctx, a)
	if err == nil {
		_, err = token.Value.useForServer(a, now)
	}
	return token.Value, err
}

// useForServer is use for a server. The server that has used a token may repeat its join with it.
func (t *Token) useForServer(a Admission, now time.Time) (Token, error) {
	again := slices.ContainsFunc(t.UsedBy, func(u TokenUse) bool {
		return u.Member == a.Member.key() && u.KeyFingerprint == a.Member.KeyFingerprint
	})
	return t.use(a, again, now)
}

// PromoteServer makes a learner a voter. Errors: ErrUnavailable if it has not caught up.
func (sr *ServerRecords) PromoteServer(ctx context.Context, raftID uint64) error {
	return sr.reconfigure(ctx, func(ctx context.Context) ([]*membership.Member, error) { return sr.raft.PromoteMember(ctx, raftID) })
}

// RemoveServer removes an etcd member, and then the records of its server. Either may be missing. It revokes server.Node until that
// host joins again. Errors: ErrUnavailable if the remaining servers would have no quorum.
func (s *Store) RemoveServer(ctx context.Context, server types.Server) error {
	if slices.ContainsFunc(s.RaftMembers(), func(m RaftMember) bool { return m.ID == server.RaftID }) {
		if err := s.reconfigure(ctx, func(ctx context.Context) ([]*membership.Member, error) {
			return s.raft.RemoveMember(ctx, server.RaftID)
		}); err != nil {
			return err
		}
	}
	ops := []clientv3.Op{clientv3.OpDelete(s.servers.key(server.ID)), clientv3.OpDelete(s.heads().key(server.ID))}
	if server.Node != "" {
		return s.revokeNode(ctx, server.Node, ops)
	}
	_, _, err := commit(ctx, s.client, nil, ops)
	return err
}

// revokeNode commits ops together with the record of a removed member. The node of a server usually has no record before.
func (mr *MemberRecords) revokeNode(ctx context.Context, id types.NodeID, ops []clientv3.Op) error {
	next := Member{Role: types.RoleNode, ID: string(id), RemovedAt: time.Now().UTC(), SelfIssued: true}
	for range maxRetries {
		old, err := orNone(mr.members().get(ctx, next.key()))
		if err != nil {
			return err
		}
		next.Name, next.Certificates, next.Refused = old.Value.Name, old.Value.Certificates, old.Value.Refused
		text, err := mr.members().encode(next)
		if err != nil {
			return err
		}
		all := append(slices.Clip(ops), clientv3.OpPut(mr.members().key(next.key()), text))
		if old.Revision != 0 && old.Value.RemovedAt.IsZero() {
			all = append(all, clientv3.OpDelete(mr.memberNames().key(next.nameKey())))
		}
		done, rev, err := commit(ctx, mr.client, []clientv3.Cmp{unchanged(mr.members().key(next.key()), old.Revision)}, all)
		if done {
			mr.revocations.put(Record[Member]{Name: next.key(), Value: next, Revision: rev})
		}
		if done || err != nil {
			return err
		}
	}
	return mr.members().changed(next.key())
}

// UpdateServer applies change to a server's record, and updates the address of its etcd member. Errors: ErrNotFound if it was removed.
func (sr *ServerRecords) UpdateServer(ctx context.Context, id string, change func(*types.Server)) error {
	r, err := sr.servers.get(ctx, id)
	if err != nil {
		return err
	}
	next := r.Value
	change(&next)
	if err := sr.setStoreAddress(ctx, next); err != nil {
		return err
	}
	_, err = sr.servers.swap(ctx, r, next)
	return err
}

func (sr *ServerRecords) setStoreAddress(ctx context.Context, server types.Server) error {
	m, at := sr.raft.Cluster().Member(etcdtypes.ID(server.RaftID)), peerURL(server.StoreAddress)
	if m == nil || m.PeerURLs[0] == at.String() {
		return nil
	}
	m.PeerURLs = []string{at.String()} // m is a copy
	return sr.reconfigure(ctx, func(ctx context.Context) ([]*membership.Member, error) { return sr.raft.UpdateMember(ctx, *m) })
}

// reconfigure changes etcd's membership. No transaction can fence such a change, so an empty one confirms the term first.
func (sr *ServerRecords) reconfigure(ctx context.Context, change func(context.Context) ([]*membership.Member, error)) error {
	if _, _, err := commit(ctx, sr.client, nil, nil); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), opTimeout)
	defer cancel()
	_, err := change(ctx)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, etcderrors.ErrUnhealthy), errors.Is(err, etcderrors.ErrNotEnoughStartedMembers):
		return errdefs.Unavailablef("too few servers have been healthy for the last %s: start the others, or first remove a dead one with `cloister server rm`", etcdserver.HealthInterval)
	case errors.Is(err, membership.ErrPeerURLexists):
		return errdefs.Conflictf("another server has the same store address: remove it with `cloister server rm`")
	}
	return errdefs.Unavailablef("change the servers: %v", err)
}
