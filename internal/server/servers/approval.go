package servers

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/store"
)

const (
	// approvalDocuments has the approved codes. They are stored, because a single server restarts during the join.
	approvalDocuments = "server-approvals"
	// applicantTTL is how long a host remains listed after its last request.
	applicantTTL = time.Minute
)

// applicant is a host that waits for approval.
type applicant struct {
	code, name, address string
	seenAt              time.Time
}

// checkApproved returns ErrUnavailable, so that the host retries, until root has approved its request. The code depends on the token's secret:
// a host with another token gains nothing by claiming the same name and address.
func (m *Manager) checkApproved(ctx context.Context, joiner *types.Server, token *store.Token) error {
	if !m.cfg.NeedsApproval && len(token.Ancestors) == 0 {
		return nil
	}
	code := fmt.Sprintf("%.10x", sha256.Sum256(fmt.Appendf(nil, "%q", []string{token.Hash, joiner.ID, joiner.Name, joiner.Address, joiner.StoreAddress})))
	_, err := m.cfg.Store.Documents(approvalDocuments).Get(ctx, code)
	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.applicants, func(id string, a applicant) bool { return id == token.ID || time.Since(a.seenAt) > applicantTTL })
	if !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	m.applicants[token.ID] = applicant{code: code, name: joiner.Name, address: joiner.Address, seenAt: time.Now()}
	return errdefs.Unavailablef("this server needs approval: run `sudo cloister server approve %s` on a server of the cluster", code)
}

func (m *Manager) waiting() []applicant {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Values(m.applicants)), func(a applicant) bool { return time.Since(a.seenAt) > applicantTTL })
}

// approvalWarnings omits the codes, so that root takes one from a host that it trusts.
func (m *Manager) approvalWarnings() (out []string) {
	for _, a := range m.waiting() {
		out = append(out, fmt.Sprintf("host %s at %s waits to become a server: if it is yours, run `cloister server approve` with the code that it prints", a.name, a.address))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Approve admits the waiting host with a code, and returns its name. The caller must be root. Errors: ErrNotFound.
func (m *Manager) Approve(ctx context.Context, code string) (string, error) {
	for _, a := range m.waiting() {
		if a.code == code {
			return a.name, m.cfg.Store.Documents(approvalDocuments).Put(ctx, code, []byte(a.name))
		}
	}
	return "", errdefs.NotFoundf("no host waits with the code %.40q: use the last code that the joining host has printed", code)
}
