package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// AdoptCaller creates the record of the calling member, if a restore is pending and the member joined after the backup. The CA has
// signed its certificate, but without a record it could not renew it. name may be empty.
func (ms *Manager) AdoptCaller(ctx context.Context, name, version string) error {
	m, remote := memberFrom(ctx)
	if !remote || !ms.cluster.Restoring.Load() || !ms.admission.enabled() {
		return nil
	}
	if _, err := ms.admission.members.Member(ctx, m); !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	servers, err := ms.admission.members.Servers(ctx)
	if err != nil || slices.ContainsFunc(servers, func(s types.Server) bool { return m.ID == s.ID || m.ID == string(s.Node) }) {
		return err // a server issues the certificates of its own proxy and node
	}
	now := time.Now().UTC()
	adopted, err := ms.admission.members.AdoptMember(ctx, store.Member{
		Role: m.Role, ID: m.ID, Name: cmp.Or(name, m.ID), Version: version,
		// The first renewal replaces the key and adds a real certificate.
		KeyFingerprint: "unknown", Certificates: []store.Certificate{{Serial: "unknown", ExpiresAt: now.Add(ms.admission.ttl)}},
	})
	if err != nil {
		return fmt.Errorf("adopt %s: %w", m, err)
	}
	ms.cluster.Emit(ctx, memberEvent("member_joined", adopted, fmt.Sprintf("%s %s joined after the restored backup", m.Role, adopted.Name), nil))
	return nil
}

// issuedAfterBackup reports whether a restore is pending and a certificate is newer than its backup. An older certificate without a record
// belongs to a member that was removed before the backup.
func (ms *Manager) issuedAfterBackup(past types.PastCertificate) bool {
	backupAt := ms.cluster.BackupCreatedAt
	return ms.cluster.Restoring.Load() && !backupAt.IsZero() && past.IssuedAt.Add(issueTimeMargin).After(backupAt)
}
