package store

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// table is the part of a collection that does not depend on the type of its records. It has few methods, because each collection gets a
// copy of them.
type table struct {
	client *clientv3.Client
	prefix string
	// kind names one record in errors, as in "template".
	kind string
}

func (t table) key(name string) string { return t.prefix + name }

func (t table) changed(name string) error {
	return errdefs.Conflictf("%s %q was changed or deleted concurrently; read it again and retry", t.kind, name)
}

// remove deletes a record. Errors: ErrNotFound.
func (t table) remove(ctx context.Context, name string) (int64, error) {
	ok, rev, err := commit(ctx, t.client, []clientv3.Cmp{present(t.key(name))}, []clientv3.Op{clientv3.OpDelete(t.key(name))})
	switch {
	case err != nil:
		return 0, fmt.Errorf("delete %s %q: %w", t.kind, name, err)
	case !ok:
		return 0, errdefs.NotFoundf("%s %q does not exist", t.kind, name)
	}
	return rev, nil
}

// pluralOf returns the plural name of the records, for errors.
func pluralOf(t table) string { return strings.ReplaceAll(path.Base(t.prefix), "-", " ") }

func encodeValue(t table, value any) (string, error) {
	data, err := json.Marshal(value)
	if err != nil {
		return "", fmt.Errorf("encode %s: %w", t.kind, err)
	}
	out, err := json.Marshal(envelope{Version: schemaVersion, Data: data})
	if err != nil {
		return "", fmt.Errorf("encode %s: %w", t.kind, err)
	}
	return string(out), nil
}

// decodeValue returns the record's name, also with an error.
func decodeValue(t table, kv *mvccpb.KeyValue, into any) (string, error) {
	name := strings.TrimPrefix(string(kv.GetKey()), t.prefix)
	var e envelope
	if err := json.Unmarshal(kv.GetValue(), &e); err != nil {
		return name, fmt.Errorf("decode %s %q: %w", t.kind, name, err)
	}
	if e.Version < 1 || e.Version > schemaVersion {
		return name, errdefs.Unsupportedf("%s %q has schema version %d and this build supports up to %d: run a newer cloister",
			t.kind, name, e.Version, schemaVersion)
	}
	if err := json.Unmarshal(e.Data, into); err != nil {
		return name, fmt.Errorf("decode %s %q: %w", t.kind, name, err)
	}
	return name, nil
}

func readOne(ctx context.Context, t table, name string) (*mvccpb.KeyValue, error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	resp, err := t.client.Get(ctx, t.key(name))
	if err != nil {
		return nil, fmt.Errorf("get %s %q: %w", t.kind, name, mapError(err))
	}
	if len(resp.Kvs) == 0 {
		return nil, errdefs.NotFoundf("%s %q does not exist", t.kind, name)
	}
	return resp.Kvs[0], nil
}

// readAll visits a consistent snapshot of all records in order of name, and returns its revision.
func readAll(ctx context.Context, t table, visit func(*mvccpb.KeyValue) error) (int64, error) {
	from, end, rev := t.prefix, clientv3.GetPrefixRangeEnd(t.prefix), int64(0)
	for {
		kvs, more, at, err := readPage(ctx, t, from, end, rev)
		if err != nil {
			return 0, err
		}
		rev = at
		for _, kv := range kvs {
			if err := visit(kv); err != nil {
				return 0, err
			}
		}
		if !more || len(kvs) == 0 {
			return rev, nil
		}
		from = string(kvs[len(kvs)-1].GetKey()) + "\x00"
	}
}

// readPage reads one page of [from, end) at revision rev, or at the newest if rev is 0.
//
//nolint:revive // a result struct for two callers would be less clear
func readPage(ctx context.Context, t table, from, end string, rev int64) ([]*mvccpb.KeyValue, bool, int64, error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	resp, err := t.client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageSize), clientv3.WithRev(rev))
	if err != nil {
		return nil, false, 0, fmt.Errorf("list %s: %w", pluralOf(t), mapError(err))
	}
	if rev == 0 {
		rev = resp.Header.GetRevision()
	}
	return resp.Kvs, resp.More, rev, nil
}

func putValue(ctx context.Context, t table, name string, value any) (int64, error) {
	text, err := encodeValue(t, value)
	if err != nil {
		return 0, err
	}
	ok, rev, err := commit(ctx, t.client, nil, []clientv3.Op{clientv3.OpPut(t.key(name), text)})
	if err != nil || !ok {
		return 0, fmt.Errorf("put %s %q: %w", t.kind, name, err)
	}
	return rev, nil
}

func createValue(ctx context.Context, t table, name string, value any) (int64, error) {
	text, err := encodeValue(t, value)
	if err != nil {
		return 0, err
	}
	ok, rev, err := commit(ctx, t.client, []clientv3.Cmp{absent(t.key(name))}, []clientv3.Op{clientv3.OpPut(t.key(name), text)})
	switch {
	case err != nil:
		return 0, fmt.Errorf("create %s %q: %w", t.kind, name, err)
	case !ok:
		return 0, errdefs.Conflictf("%s %q already exists", t.kind, name)
	}
	return rev, nil
}

func swapValue(ctx context.Context, t table, name string, revision int64, value any) (int64, error) {
	text, err := encodeValue(t, value)
	if err != nil {
		return 0, err
	}
	ok, rev, err := commit(ctx, t.client, []clientv3.Cmp{unchanged(t.key(name), revision)}, []clientv3.Op{clientv3.OpPut(t.key(name), text)})
	switch {
	case err != nil:
		return 0, fmt.Errorf("replace %s %q: %w", t.kind, name, err)
	case !ok:
		return 0, t.changed(name)
	}
	return rev, nil
}
