package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

const (
	// lastFile stores the time and location of the last backup, in the data directory.
	lastFile = "server/last-backup.json"
	// retryDelay is the longest delay after a scheduled backup has failed.
	retryDelay = 5 * time.Minute
	// wholeRetryDelay replaces it for backups with the node's data, because each attempt freezes guests.
	wholeRetryDelay = time.Hour
	// shortID is the length of the cluster ID in a file name.
	shortID = 8
)

// NodeContent names what a backup of the server alone lacks.
const NodeContent = "template images, snapshots, paused sandboxes, volumes and VM disks"

// Schedule configures automatic backups. They are disabled if To is nil or Interval is 0.
type Schedule struct {
	To       *Location
	Interval time.Duration
	// Keep is the number of scheduled backups to retain.
	Keep int
	// Passphrase is called for each backup.
	Passphrase  func() (string, error)
	Images, All bool
}

// Config has the dependencies of a Service.
type Config struct {
	Schedule
	DataDir, ClusterID string
	// Write is Source.Write.
	Write   func(ctx context.Context, w io.Writer, passphrase string, opt server.BackupOptions) error
	Cluster *cluster.Cluster
	Metrics prometheus.Registerer
	// Shared stores the last backup for all of several servers. It is nil on a single server, which uses a file.
	Shared documents
	// Host is the name of this server.
	Host string
	// HasNode means that this host can be backed up whole.
	HasNode bool
}

// documents is store.Documents.
type documents interface {
	Get(ctx context.Context, name string) ([]byte, error)
	Put(ctx context.Context, name string, content []byte) error
}

// Service writes a server's backups and tracks the last one. It implements server.Backups, and is safe for concurrent use.
type Service struct {
	cfg      Config
	failures prometheus.Counter
	// writing has a token while a backup is written. Each backup needs memory for the records and for the key derivation.
	writing chan struct{}

	mu     sync.Mutex
	status server.BackupStatus
	// wroteTo means that this host has stored a backup in To.
	wroteTo atomic.Bool
}

// NewService returns a Service. It deletes the temporary files of an interrupted backup.
func NewService(ctx context.Context, cfg Config) *Service {
	s := &Service{cfg: cfg, writing: make(chan struct{}, 1)}
	own, _ := os.ReadFile(filepath.Join(cfg.DataDir, lastFile))
	_ = json.Unmarshal(own, &s.status) // only for display
	s.wroteTo.Store(cfg.To != nil && strings.HasPrefix(s.status.Location, cfg.To.Path("")))
	if cfg.Shared != nil {
		if text, err := cfg.Shared.Get(ctx, filepath.Base(lastFile)); err == nil {
			_ = json.Unmarshal(text, &s.status) // likewise
		} else if errors.Is(err, errdefs.ErrNotFound) && len(own) > 0 { // this was a single server
			_ = cfg.Shared.Put(ctx, filepath.Base(lastFile), own) // its next term tries again
		}
	}
	if s.status.Node = cmp.Or(s.status.Node, &server.NodeBackup{}); !cfg.HasNode {
		s.status.Node = nil
	}
	left, _ := os.ReadDir(filepath.Join(cfg.DataDir, serverDir))
	for _, f := range left {
		if is, _ := filepath.Match(scratchPrefix+"*", f.Name()); is {
			_ = os.RemoveAll(filepath.Join(cfg.DataDir, serverDir, f.Name())) // the next start tries again
		}
	}
	_ = os.RemoveAll(filepath.Join(cfg.DataDir, nodeDir, nodeCopyDir)) // likewise
	with := promauto.With(cfg.Metrics)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_backup_last_success_timestamp_seconds", Help: "Time of the last backup of the server, or 0 if there has been none.",
	}, func() float64 { return float64(max(0, s.Status().At.Unix())) })
	s.failures = with.NewCounter(prometheus.CounterOpts{Name: "cloister_backup_failures_total", Help: "Scheduled backups that failed."})
	return s
}

// Write writes an encrypted backup to w. Concurrent calls wait for each other.
func (s *Service) Write(ctx context.Context, w io.Writer, passphrase string, opt server.BackupOptions) error {
	select {
	case s.writing <- struct{}{}:
		defer func() { <-s.writing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	return s.cfg.Write(ctx, w, passphrase, opt)
}

// Status returns the last backup, and the error of the schedule.
func (s *Service) Status() server.BackupStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status
}

// Record records that a backup was stored completely.
func (s *Service) Record(ctx context.Context, location string, node *server.NodeBackup) {
	last := server.BackupStatus{At: time.Now().UTC(), Location: location}
	s.mu.Lock()
	last.Node = cmp.Or(node, s.status.Node)
	s.status.At, s.status.Location, s.status.Node = last.At, last.Location, last.Node
	s.mu.Unlock()
	text, err := json.Marshal(last)
	if err == nil {
		err = durable.Write(filepath.Join(s.cfg.DataDir, lastFile), text, 0o600)
	}
	if err == nil && s.cfg.Shared != nil {
		err = s.cfg.Shared.Put(ctx, filepath.Base(lastFile), text)
	}
	if err != nil { // the backup itself is complete
		s.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelWarn, "time of the last backup not stored", cluster.ErrAttr(err))
	}
	message := "backup stored in " + location
	if node == nil {
		message += ", without " + NodeContent
	}
	s.cfg.Cluster.Emit(ctx, cluster.Event{Type: "backup_created", Message: message})
	if node != nil && len(node.Omitted) > 0 {
		s.cfg.Cluster.Emit(ctx, cluster.Event{Type: "backup_failed", Message: fmt.Sprintf("%s lacks %.1000s", location, strings.Join(node.Omitted, "; "))})
	}
}

// Run creates the scheduled backups until ctx is done.
func (s *Service) Run(ctx context.Context) {
	if s.cfg.To == nil || s.cfg.Interval == 0 {
		return
	}
	for {
		wait, err := s.runOnce(ctx, time.Now(), s.cfg.All)
		delay := retryDelay
		if err != nil && s.cfg.All { // the server's records are still worth a backup
			if _, alone := s.runOnce(ctx, time.Now(), false); alone == nil {
				delay = wholeRetryDelay
			}
		}
		if ctx.Err() != nil {
			return
		}
		s.setError(ctx, err)
		if err != nil {
			wait = min(s.cfg.Interval, delay)
		}
		if !retry.Wait(ctx, wait) {
			return
		}
	}
}

// runOnce creates a backup if one is due, deletes the oldest ones, and returns the time until the next is due. The files in the
// location decide, so a restart or a restore neither skips nor repeats a backup. Backups with and without the node's data never replace
// each other.
func (s *Service) runOnce(ctx context.Context, now time.Time, whole bool) (time.Duration, error) {
	id := s.cfg.ClusterID[:shortID]
	all, err := s.cfg.To.List(ctx)
	if errors.Is(err, errdefs.ErrNotFound) && !s.wroteTo.Load() {
		err = nil // Put creates the directory, unless it had backups before: then its disk is not mounted
	}
	if err != nil {
		return 0, err
	}
	// A file from the future, after the clock was set back, would suspend the schedule.
	own := slices.DeleteFunc(all, func(f File) bool { return f.ScheduledBy != id || f.All != whole || f.CreatedAt.After(now) })
	if len(own) == 0 || now.Sub(own[len(own)-1].CreatedAt) >= s.cfg.Interval {
		name := scheduledName(now, id, whole)
		if err := s.create(ctx, name, whole); err != nil {
			return 0, err
		}
		own = append(own, File{Name: name, CreatedAt: now})
	}
	s.noteStored(own[len(own)-1])
	if s.cfg.Cluster.MayDelete(cluster.Automatic(ctx)) == nil { // the administrator may still prefer another backup
		for _, old := range own[:max(0, len(own)-s.cfg.Keep)] {
			if removeErr := s.cfg.To.remove(ctx, old.Name); removeErr != nil {
				err = errors.Join(err, fmt.Errorf("delete an old backup: %w", removeErr))
			}
		}
	}
	return time.Until(own[len(own)-1].CreatedAt.Add(s.cfg.Interval)), err
}

// noteStored updates the status if a backup in the location is newer, as after a restore.
func (s *Service) noteStored(f File) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n := s.status.Node; f.All && n != nil && f.CreatedAt.After(n.CreatedAt) {
		s.status.Node = &server.NodeBackup{CreatedAt: f.CreatedAt.UTC()}
	}
	if f.CreatedAt.After(s.status.At) {
		s.status.At, s.status.Location = f.CreatedAt.UTC(), s.cfg.To.Path(f.Name)
	}
}

func (s *Service) create(ctx context.Context, name string, whole bool) error {
	passphrase, err := s.cfg.Passphrase()
	if err != nil {
		return fmt.Errorf("read the passphrase: %w", err)
	}
	var node *server.NodeBackup
	opt := server.BackupOptions{Images: s.cfg.Images, All: whole, Omitted: func(omitted []string) {
		node = &server.NodeBackup{CreatedAt: time.Now().UTC(), Omitted: omitted}
	}}
	if err := s.cfg.To.Put(ctx, name, func(w io.Writer) error {
		return s.Write(ctx, w, passphrase, opt)
	}); err != nil {
		return fmt.Errorf("store %s: %w", s.cfg.To.Path(name), err)
	}
	s.wroteTo.Store(true)
	location := s.cfg.To.Path(name)
	if s.cfg.Shared != nil && filepath.IsAbs(location) {
		location += " on " + s.cfg.Host
	}
	s.Record(ctx, location, node)
	return nil
}

// setError records the result of a scheduled run. It emits an event only for the first of several failures.
func (s *Service) setError(ctx context.Context, err error) {
	text := ""
	if err != nil {
		text = err.Error()
		s.failures.Inc()
		s.cfg.Cluster.Log.LogAttrs(ctx, slog.LevelError, "scheduled backup failed", cluster.ErrAttr(err))
	}
	s.mu.Lock()
	first := err != nil && s.status.Error == ""
	s.status.Error = text
	s.mu.Unlock()
	if first {
		s.cfg.Cluster.Emit(ctx, cluster.Event{Type: "backup_failed", Message: text})
	}
}
