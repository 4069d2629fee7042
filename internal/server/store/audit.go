package store

import (
	"context"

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

// PutAuditHead overwrites the head of the server's audit log.
func (ar *AuditRecords) PutAuditHead(ctx context.Context, head types.AuditHead) error {
	_, err := ar.heads().put(ctx, ar.server, head)
	return err
}
