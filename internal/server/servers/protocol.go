package servers

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
)

// The paths of the requests between servers. Every server serves ImagePath and UploadPath, and the leader serves the others.
const (
	heartbeatPath = "/heartbeat"
	copyPath      = "/copy"
	feedPath      = "/feed"
	// ImagePath is followed by a digest.
	ImagePath = "/images/"
	// UploadPath is followed by the stored name of an upload.
	UploadPath = "/uploads/"
)

const (
	heartbeatInterval = 500 * time.Millisecond
	heartbeatTimeout  = 4 * time.Second
	// maxReadyLag is the number of log entries by which a ready server may lag. A standby applies them four times per second.
	maxReadyLag = 2000
)

// heartbeat is a standby's periodic request to the leader.
type heartbeat struct {
	ID string `json:"id"`
	// Applied is the log position that it has stored durably, or 0 if it has not copied the leader's files yet.
	Applied int64 `json:"applied"`
	// Images are the digests of the wanted images that it has.
	Images []string `json:"images,omitempty"`
	// Failed are those that it could not fetch or store.
	Failed        []string `json:"failed,omitempty"`
	MissingImages int      `json:"missing_images,omitempty"`
	// Audit has the records that may not be in the log: its own from an earlier term, and mirrored ones.
	Audit []audit.Pending `json:"audit,omitempty"`
}

type heartbeatResponse struct {
	// Images are the digests of all images that the servers must have.
	Images []string `json:"images"`
}

// report is a received heartbeat.
type report struct {
	heartbeat

	at, readySince time.Time
}

// Handler returns the leader's handler for the requests of the standbys. The caller must authenticate them.
func (m *Manager) Handler() http.Handler {
	l, mux := m.cfg.Leader, http.NewServeMux()
	mux.HandleFunc("POST "+heartbeatPath, m.serveHeartbeat)
	mux.HandleFunc("GET "+copyPath, func(w http.ResponseWriter, r *http.Request) {
		if l.Standby.follower.WriteCopy(r.Context(), w) != nil {
			panic(http.ErrAbortHandler)
		}
	})
	mux.HandleFunc("GET "+feedPath, func(w http.ResponseWriter, r *http.Request) {
		_ = l.Feed.Serve(r.Context(), w, http.NewResponseController(w).Flush, m.inherited) // the standby reconnects
	})
	return mux
}

// FlushIndex sends the changes of the sandbox index to the standbys. Call it before a change is acknowledged: if the sandbox's node fails
// with the leader, the next leader has no other source. It does nothing on a single server or a node.
func (m *Manager) FlushIndex() {
	if m != nil && m.cfg.Leader != nil {
		m.cfg.Leader.Feed.Flush()
	}
}

func (m *Manager) serveHeartbeat(w http.ResponseWriter, r *http.Request) {
	next := report{at: time.Now()}
	if err := json.NewDecoder(r.Body).Decode(&next.heartbeat); err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	l := m.cfg.Leader
	ready := next.Applied > 0 && l.Writer.Position()-next.Applied <= maxReadyLag && next.MissingImages == 0
	m.mu.Lock()
	if last := m.reports[next.ID]; ready {
		if next.readySince = last.readySince; last.readySince.IsZero() || next.at.Sub(last.at) > heartbeatTimeout {
			next.readySince = next.at
		}
	}
	records := next.Audit
	next.Audit = nil
	m.reports[next.ID] = next
	close(m.changed)
	m.changed = make(chan struct{})
	m.mu.Unlock()
	if len(records) > 0 { // the standby deletes its copies after the response
		if err := errors.Join(l.Standby.cfg.Audit.Adopt(records), l.Writer.Flush(r.Context())); err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
	}
	_ = json.NewEncoder(w).Encode(heartbeatResponse{Images: m.wantedImages()}) // the standby retries
}

// wantedImages returns the sorted digests of the disk images that are being imported, or that an image, a VM or a workshop needs.
func (m *Manager) wantedImages() []string {
	all := m.cfg.Leader.Standby.images.Offered() // first, because an import withdraws its offer after it has stored the record
	for _, im := range m.cfg.Store.DiskImages() {
		all = append(all, im.Digest)
	}
	for _, vm := range m.cfg.Store.VMs() {
		all = append(all, vm.Images()...)
	}
	for _, w := range m.cfg.Store.Workshops() {
		for _, f := range w.Files {
			all = append(all, f.Digest)
		}
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(digest string) bool { return digest == "" || digest == types.BlankImage })
}

// ReplicateImage implements vmimages.Replicate on the leader. Errors: ErrUnavailable if too few servers are reachable.
func (m *Manager) ReplicateImage(ctx context.Context, digest, path string) (release func(), err error) {
	release = m.cfg.Leader.Standby.images.Offer(digest, path)
	for {
		m.mu.Lock()
		changed := m.changed
		m.mu.Unlock()
		done, err := m.majorityHas(ctx, digest)
		if done {
			return release, nil
		}
		if err == nil {
			select {
			case <-changed:
			case <-time.After(heartbeatTimeout):
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		if err != nil {
			release()
			return nil, err
		}
	}
}

func (m *Manager) majorityHas(ctx context.Context, digest string) (bool, error) {
	all, err := m.listSettled(ctx)
	if err != nil {
		return false, err
	}
	voters, _ := countVoters(all)
	copies, able := 1, 1
	m.mu.Lock()
	defer m.mu.Unlock()
	for i := range all {
		if s := &all[i]; s.Role == RoleStandby {
			if slices.Contains(m.reports[s.ID].Images, digest) {
				copies++
			}
			if s.State != StateUnreachable && !slices.Contains(m.reports[s.ID].Failed, digest) {
				able++
			}
		}
	}
	if copies < quorum(voters) && able < quorum(voters) {
		return false, errdefs.Unavailablef("too few servers can store a copy of the image: check their state with `cloister server ls`, and their free disk space")
	}
	return copies >= quorum(voters), nil
}
