package store

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// root is the prefix of all keys. The number changes only with the key layout.
	root = "/cloister/1/"
	// schemaVersion is the version of the records that this build writes. It also reads older ones.
	schemaVersion = 1
	// pageSize is the number of records per read. Smaller pages are slow, because etcd counts the rest of the range for each.
	pageSize = 10_000
	// opTimeout is the timeout of one transaction or page.
	opTimeout = 5 * time.Second
	// maxRetries limits the attempts of a compare-and-swap.
	maxRetries = 32
)

// ErrUnconfirmed accompanies the error of a write that may have been committed, or may still be. The caller must not delete anything that
// the record would refer to. After any other error, the write has no effect.
var ErrUnconfirmed = errors.New("the change may have been stored")

// Record is a stored value with the revision that wrote it.
type Record[T any] struct {
	// Name is the record's key within its kind.
	Name  string
	Value T
	// Revision is etcd's mod revision, for compare-and-swap.
	Revision int64
}

// envelope is the stored form of every record.
type envelope struct {
	Version int             `json:"v"`
	Data    json.RawMessage `json:"d"`
}

// collection is a kind of record under one prefix.
//
// Go compiles its methods again for each T, in every package that imports this one. They therefore only convert values, and leave the
// work to the functions of table.
type collection[T any] struct{ table }

func newCollection[T any](client *clientv3.Client, name, kind string) collection[T] {
	return collection[T]{table{client: client, prefix: root + name + "/", kind: kind}}
}

func (c collection[T]) encode(value T) (string, error) { return encodeValue(c.table, value) }

func (c collection[T]) decode(kv *mvccpb.KeyValue) (r Record[T], err error) {
	r.Revision = kv.GetModRevision()
	r.Name, err = decodeValue(c.table, kv, &r.Value)
	return r, err
}

// get returns one record, or ErrNotFound.
func (c collection[T]) get(ctx context.Context, name string) (Record[T], error) {
	kv, err := readOne(ctx, c.table, name)
	if err != nil {
		return Record[T]{}, err
	}
	return c.decode(kv)
}

// list returns a consistent snapshot of all records, sorted by name, and its revision.
func (c collection[T]) list(ctx context.Context) ([]Record[T], int64, error) {
	out := []Record[T]{}
	rev, err := readAll(ctx, c.table, func(kv *mvccpb.KeyValue) error {
		r, err := c.decode(kv)
		out = append(out, r)
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	return out, rev, nil
}

// put writes a record unconditionally and returns its revision.
func (c collection[T]) put(ctx context.Context, name string, value T) (int64, error) {
	return putValue(ctx, c.table, name, value)
}

// create writes a new record. Errors: ErrConflict if it exists.
func (c collection[T]) create(ctx context.Context, name string, value T) (int64, error) {
	return createValue(ctx, c.table, name, value)
}

// swap replaces a record if it is still at old's revision. Errors: ErrConflict.
func (c collection[T]) swap(ctx context.Context, old Record[T], value T) (int64, error) {
	return swapValue(ctx, c.table, old.Name, old.Revision, value)
}

func absent(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), "=", 0) }

func present(key string) clientv3.Cmp { return clientv3.Compare(clientv3.CreateRevision(key), ">", 0) }

func unchanged(key string, rev int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(key), "=", rev)
}

// commit runs one transaction, and returns whether its conditions were true and the resulting revision. With the client of a term that has
// ended, it returns ErrUnavailable. Canceling ctx does not interrupt a transaction that has started, because its outcome would be unknown.
func commit(ctx context.Context, client *clientv3.Client, when []clientv3.Cmp, then []clientv3.Op) (bool, int64, error) {
	if err := ctx.Err(); err != nil {
		return false, 0, mapError(err)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), opTimeout)
	defer cancel()
	term, _ := client.KV.(*fence) // nil on a single server
	when, otherwise, err := term.guard(when, then)
	if err != nil {
		return false, 0, err
	}
	resp, err := client.Txn(ctx).If(when...).Then(then...).Else(otherwise...).Commit()
	if err != nil && !rejected(ctx, client, then, err) {
		err = fmt.Errorf("%w; %w", mapError(err), ErrUnconfirmed)
		term.end(err) // the server's memory may now differ from the store
		return false, 0, err
	}
	if err != nil {
		return false, 0, mapError(err)
	}
	if err := term.check(resp); err != nil {
		return false, 0, err
	}
	return resp.Succeeded, resp.Header.GetRevision(), nil
}

// rejected reports whether a transaction that failed with err certainly has no effect. etcd also returns ErrNoSpace for the write that
// fills the store, although it applies that write.
func rejected(ctx context.Context, client *clientv3.Client, ops []clientv3.Op, err error) bool {
	if !errors.Is(err, rpctypes.ErrNoSpace) {
		return errors.Is(err, rpctypes.ErrRequestTooLarge) || errors.Is(err, rpctypes.ErrTooManyOps) || errors.Is(err, rpctypes.ErrTooManyRequests)
	}
	return slices.ContainsFunc(ops, func(op clientv3.Op) bool {
		if !op.IsPut() {
			return false
		}
		resp, err := client.Get(ctx, string(op.KeyBytes()))
		return err == nil && (len(resp.Kvs) == 0 || !bytes.Equal(resp.Kvs[0].GetValue(), op.ValueBytes()))
	})
}

// mapError maps etcd's errors to errdefs kinds.
func mapError(err error) error {
	switch {
	case errors.Is(err, rpctypes.ErrNoSpace):
		return fmt.Errorf("%w: the cluster store has reached its size limit; remove unused templates, snapshots or keys, and writes resume automatically", errdefs.ErrExhausted)
	case errors.Is(err, rpctypes.ErrRequestTooLarge):
		return fmt.Errorf("%w: the record is larger than %d bytes", errdefs.ErrInvalid, maxRequestBytes)
	case errors.Is(err, context.Canceled):
		return err
	case errors.Is(err, context.DeadlineExceeded), status.Code(err) == codes.Unavailable,
		errors.Is(err, rpctypes.ErrCorrupt), unavailable(err):
		return fmt.Errorf("%w: the cluster store is not responding: %w", errdefs.ErrUnavailable, err)
	}
	return err
}

// unavailable reports whether err is one of the client's own errors with the code Unavailable or DataLoss.
func unavailable(err error) bool {
	var e rpctypes.EtcdError
	return errors.As(err, &e) && (e.Code() == codes.Unavailable || e.Code() == codes.DataLoss)
}
