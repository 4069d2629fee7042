package store

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// NodeRecords stores nodes and their settings.
type NodeRecords struct {
	*base
	nodes collection[types.Node]
}

// maxName is the longest key of a record, in bytes.
const maxName = 128

// checkName rejects a name that cannot be a record's key.
func checkName(what, name string) error {
	if name == "" || len(name) > maxName {
		return errdefs.Invalidf("%s %.40q: must be 1 to %d characters", what, name, maxName)
	}
	for _, r := range name {
		if r <= ' ' || r > '~' {
			return errdefs.Invalidf("%s %.40q: must be printable ASCII without spaces, found %q", what, name, r)
		}
	}
	return nil
}

// PutNode overwrites a node's record.
func (nr *NodeRecords) PutNode(ctx context.Context, n types.Node) error {
	if err := checkName("node id", string(n.ID)); err != nil {
		return err
	}
	_, err := nr.nodes.put(ctx, string(n.ID), n)
	return err
}

// Node returns a node, or ErrNotFound.
func (nr *NodeRecords) Node(ctx context.Context, id types.NodeID) (types.Node, error) {
	r, err := nr.nodes.get(ctx, string(id))
	return r.Value, err
}

// UpdateNode updates a node by compare-and-swap. change is called again after a concurrent write, and its error is returned unchanged.
func (nr *NodeRecords) UpdateNode(ctx context.Context, id types.NodeID, change func(*types.Node) error) (types.Node, error) {
	for range maxRetries {
		r, err := nr.nodes.get(ctx, string(id))
		if err != nil {
			return types.Node{}, err
		}
		next := r.Value
		if err := change(&next); err != nil {
			return types.Node{}, err
		}
		next.ID = id
		_, err = nr.nodes.swap(ctx, r, next)
		if !isConflict(err) {
			return next, err
		}
	}
	return types.Node{}, nr.nodes.changed(string(id))
}

// Nodes returns all nodes in order of id.
func (nr *NodeRecords) Nodes(ctx context.Context) ([]types.Node, error) {
	records, _, err := nr.nodes.list(ctx)
	out := make([]types.Node, len(records))
	for i := range records {
		out[i] = records[i].Value
		out[i].Level = max(out[i].Level, types.OldestLevel) // it cannot register again with less
	}
	return out, err
}

// DeleteNode deletes a node's record. Errors: ErrNotFound.
func (nr *NodeRecords) DeleteNode(ctx context.Context, id types.NodeID) error {
	_, err := nr.nodes.remove(ctx, string(id))
	return err
}

func values[T any](records []Record[T]) []T {
	out := make([]T, 0, len(records))
	for _, r := range records {
		out = append(out, r.Value)
	}
	return out
}

// sortedByTime returns the records' values, the oldest first, then in order of name.
func sortedByTime[T any](records []Record[T], at func(T) time.Time) []T {
	slices.SortFunc(records, func(a, b Record[T]) int {
		return cmp.Or(at(a.Value).Compare(at(b.Value)), cmp.Compare(a.Name, b.Name))
	})
	return values(records)
}
