package store

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// LogRecords stores the replication log, through which the leader sends events, usage and audit lines to the other servers. Its entries
// have consecutive positions. The store does not interpret them.
type LogRecords struct{ *base }

const (
	logPrefix = root + "log/"
	// FirstLogPosition is the position of the entry that Replicate writes.
	FirstLogPosition = 1
	// MaxLogEntry is the size limit of an entry, in bytes.
	MaxLogEntry = maxRequestBytes - 4<<10
)

// LogEntry is an entry of the replication log.
type LogEntry struct {
	Position int64
	Data     []byte
}

func logKey(position int64) string { return fmt.Sprintf("%s%019d", logPrefix, position) }

// AppendLog stores an entry. Errors: ErrConflict if its position is taken.
func (lr *LogRecords) AppendLog(ctx context.Context, e LogEntry) error {
	key := logKey(e.Position)
	done, _, err := commit(ctx, lr.client, []clientv3.Cmp{absent(key)}, []clientv3.Op{clientv3.OpPut(key, string(e.Data))})
	if err == nil && !done {
		err = errdefs.Conflictf("position %d is taken", e.Position)
	}
	if err != nil {
		return fmt.Errorf("append to the replication log: %w", err)
	}
	return nil
}

// ReadLog returns at most limit entries, starting with the oldest one after a position.
func (lr *LogRecords) ReadLog(ctx context.Context, after, limit int64) ([]LogEntry, error) {
	return lr.readLog(ctx, logKey(after+1), clientv3.WithRange(clientv3.GetPrefixRangeEnd(logPrefix)), clientv3.WithLimit(limit))
}

// LastLogEntry returns the newest entry. Errors: ErrNotFound if the store is not replicated.
func (lr *LogRecords) LastLogEntry(ctx context.Context) (LogEntry, error) {
	all, err := lr.readLog(ctx, logPrefix, clientv3.WithLastKey()...)
	if err != nil {
		return LogEntry{}, err
	}
	if len(all) == 0 {
		return LogEntry{}, errdefs.NotFoundf("the replication log is empty")
	}
	return all[0], nil
}

func (lr *LogRecords) readLog(ctx context.Context, from string, opts ...clientv3.OpOption) ([]LogEntry, error) {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	resp, err := lr.client.Get(ctx, from, opts...)
	if err != nil {
		return nil, fmt.Errorf("read the replication log: %w", mapError(err))
	}
	out := make([]LogEntry, len(resp.Kvs))
	for i, kv := range resp.Kvs {
		out[i].Data = kv.GetValue()
		if out[i].Position, err = strconv.ParseInt(strings.TrimPrefix(string(kv.GetKey()), logPrefix), 10, 64); err != nil {
			return nil, fmt.Errorf("read the replication log: %w", err)
		}
	}
	return out, nil
}

// TrimLog deletes the entries before a position.
func (lr *LogRecords) TrimLog(ctx context.Context, before int64) error {
	if _, _, err := commit(ctx, lr.client, nil, []clientv3.Op{clientv3.OpDelete(logPrefix, clientv3.WithRange(logKey(before)))}); err != nil {
		return fmt.Errorf("trim the replication log: %w", err)
	}
	return nil
}
