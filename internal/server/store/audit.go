package store

import (
	"context"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// AuditRecords stores the head of a server's audit log. Each server has its own copy of the log, and its own head.
type AuditRecords struct {
	*base
	// server is the name of this server's record.
	server string
}

// soleServer is the record name of a single server.
const soleServer = "server"

func (ar *AuditRecords) heads() collection[types.AuditHead] {
	return newCollection[types.AuditHead](ar.client, "audit-heads", "head of audit record")
}

// AuditHead returns the head of the server's audit log, or ErrNotFound.
func (ar *AuditRecords) AuditHead(ctx context.Context) (types.AuditHead, error) {
	r, err := ar.heads().get(ctx, ar.server)
	return r.Value, err
}

// headAttempt limits one write of a head to a replicated store. An election drops the writes in flight without an error.
const headAttempt = 500 * time.Millisecond

// PutAuditHead overwrites the head of the server's audit log. On a replica, it returns as soon as ctx is done, because a new leader cannot
// serve while the audit log waits. The write is idempotent, so an unknown outcome does no harm.
func (ar *AuditRecords) PutAuditHead(ctx context.Context, head types.AuditHead) error {
	heads := ar.heads()
	if _, replica := ar.client.KV.(localReads); !replica {
		_, err := heads.put(ctx, ar.server, head)
		return err
	}
	text, err := heads.encode(head)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	for {
		attempt, cancel := context.WithTimeout(ctx, headAttempt)
		_, err = ar.client.Put(attempt, heads.key(ar.server), text)
		timedOut := attempt.Err() != nil
		if cancel(); err == nil || !timedOut || ctx.Err() != nil {
			return mapError(err)
		}
	}
}
