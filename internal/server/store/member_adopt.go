package store

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// AdoptMember stores a member that has a certificate and no record. If its name is invalid or taken, its ID becomes its name.
// Errors: ErrInvalid, ErrConflict if it has a record.
func (mr *MemberRecords) AdoptMember(ctx context.Context, m Member) (Member, error) {
	for _, name := range []string{m.Name, m.ID} {
		if m.Name = name; name != m.ID && !memberNamePattern.MatchString(name) {
			continue
		}
		if err := m.check(); err != nil {
			return Member{}, err
		}
		record, err := mr.members().encode(m)
		if err != nil {
			return Member{}, err
		}
		owner, err := mr.memberNames().encode(nameOwner{ID: m.ID})
		if err != nil {
			return Member{}, err
		}
		key, nameKey := mr.members().key(m.key()), mr.memberNames().key(m.nameKey())
		done, rev, err := commit(ctx, mr.client, []clientv3.Cmp{absent(key), absent(nameKey)}, []clientv3.Op{clientv3.OpPut(key, record), clientv3.OpPut(nameKey, owner)})
		if err != nil {
			return Member{}, fmt.Errorf("store %s: %w", m.Member(), err)
		}
		if done {
			mr.revocations.put(Record[Member]{Name: m.key(), Value: m, Revision: rev})
			return m, nil
		}
	}
	return Member{}, mr.members().changed(m.key())
}

// ForgetNodeOf deletes the member record of a server's node without revoking its certificates, because the server issues them itself. It
// does nothing if there is no such record. Errors: ErrConflict if the server was removed.
func (s *Store) ForgetNodeOf(ctx context.Context, server types.Server) error {
	mr, m := s.MemberRecords, types.Member{Role: types.RoleNode, ID: string(server.Node)}
	r, err := orNone(mr.members().get(ctx, m.String()))
	if err != nil || r.Revision == 0 {
		return err
	}
	ops := []clientv3.Op{clientv3.OpDelete(mr.members().key(r.Name))}
	if r.Value.RemovedAt.IsZero() {
		ops = append(ops, clientv3.OpDelete(mr.memberNames().key(r.Value.nameKey())))
	}
	done, rev, err := commit(ctx, mr.client, []clientv3.Cmp{unchanged(mr.members().key(r.Name), r.Revision), present(s.servers.key(server.ID))}, ops)
	switch {
	case err != nil:
		return fmt.Errorf("delete the record of %s: %w", m, err)
	case !done:
		return mr.members().changed(r.Name)
	}
	mr.revocations.forget(r.Name, rev)
	return nil
}
