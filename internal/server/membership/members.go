// Package membership admits hosts to the cluster with join tokens, and issues and rotates their certificates.
package membership

import (
	"time"

	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/liveness"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// Config configures the membership manager. Joining is disabled unless Store, Authority and Gate are all set.
type Config struct {
	Store     *store.Store
	Authority Authority
	Gate      Gate
	// CertificateTTL is the lifetime of a member certificate: 24 h by default. CertificateGrace is how long after it expires a member can
	// reconnect without a new token: 7 days by default.
	CertificateTTL   time.Duration
	CertificateGrace time.Duration
}

// Manager manages the members of a cluster. It is safe for concurrent use.
type Manager struct {
	cluster       *cluster.Cluster
	templates     *templates.Manager
	presence      *liveness.Tracker
	admission     *admission
	chosenOverlay string
	inKubernetes  bool
}

// New returns a membership manager.
func New(cl *cluster.Cluster, cat *templates.Manager, there *liveness.Tracker, cfg Config) *Manager {
	return &Manager{cluster: cl, templates: cat, presence: there, admission: newAdmission(&cfg)}
}

// UseNodes sets the component that removes nodes. Call it before serving requests.
func (ms *Manager) UseNodes(n nodeRemover) { ms.admission.nodes = n }

// SetChosenOverlay sets the overlay-range that joining hosts use in place of the default. Call it before serving requests.
func (ms *Manager) SetChosenOverlay(prefix string) { ms.chosenOverlay = prefix }
