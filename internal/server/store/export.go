package store

import (
	"context"
	"fmt"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// importOps and importBytes limit one transaction of Import. etcd allows 128 operations and maxRequestBytes.
	importOps   = 128
	importBytes = maxRequestBytes / 2
)

// Entry is a record in its stored form. Secrets are still encrypted with the master key.
type Entry struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// Export returns all records at one revision, sorted by key, as those of a single server. It omits leased records, which describe running
// processes.
func (s *Store) Export(ctx context.Context) ([]Entry, error) {
	all := table{client: s.client, prefix: root + "records"}
	var out []Entry
	from, end, rev := root, clientv3.GetPrefixRangeEnd(root), int64(0)
	for {
		kvs, more, at, err := readPage(ctx, all, from, end, rev)
		if err != nil {
			return nil, err
		}
		for _, kv := range kvs {
			if key, ok := s.exportedKey(string(kv.GetKey())); ok && kv.GetLease() == 0 {
				out = append(out, Entry{Key: key, Value: string(kv.GetValue())})
			}
		}
		if !more || len(kvs) == 0 {
			return out, nil
		}
		from, rev = string(kvs[len(kvs)-1].GetKey())+"\x00", at
	}
}

// exportedKey returns a record's key in the store of a single server, or false if that server would not have the record.
func (s *Store) exportedKey(key string) (string, bool) {
	if heads := s.heads(); strings.HasPrefix(key, heads.prefix) {
		return heads.key(soleServer), key == heads.key(s.server)
	}
	return key, key != leaderKey && !strings.HasPrefix(key, s.servers.prefix) && !strings.HasPrefix(key, logPrefix)
}

// Import creates a store with the entries of Export. cfg.Dir must contain the master key of the exported store, and no other store.
// Errors: ErrConflict if it contains a store, ErrUnsupported for an entry of another key layout.
func Import(ctx context.Context, cfg Config, entries []Entry) (err error) {
	if !isNew(cfg.Dir) {
		return errdefs.Conflictf("%s already contains a store", cfg.Dir)
	}
	s, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() {
		if closeErr := s.Close(); err == nil {
			err = closeErr
		}
	}()
	for len(entries) > 0 {
		var ops []clientv3.Op
		size := 0
		for _, e := range entries {
			if size += len(e.Key) + len(e.Value); len(ops) == importOps || len(ops) > 0 && size > importBytes {
				break
			}
			if !strings.HasPrefix(e.Key, root) {
				return errdefs.Unsupportedf("record %.80q has an unknown key layout: run a newer cloister", e.Key)
			}
			ops = append(ops, clientv3.OpPut(e.Key, e.Value))
		}
		if _, _, err := commit(ctx, s.client, nil, ops); err != nil {
			return fmt.Errorf("import records: %w", err)
		}
		entries = entries[len(ops):]
	}
	return nil
}

// CheckSecrets returns an error unless the master key decrypts every secret.
func (sr *SecretRecords) CheckSecrets(ctx context.Context) error {
	all, _, err := sr.secrets.list(ctx)
	if err != nil {
		return err
	}
	for _, r := range all {
		if _, err := sr.seal.open(r.Name, r.Value); err != nil {
			return err
		}
	}
	return nil
}
