package servers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/server/audit"
	"github.com/cloister-dev/cloister/internal/server/history"
	"github.com/cloister-dev/cloister/internal/server/replication"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// peers sends requests to other servers.
type peers interface {
	// Leader waits until another server leads, and returns its address and a context that is done when its term ends.
	Leader(ctx context.Context) (address string, term context.Context, err error)
	// Call sends a request to the server at an address and returns the body of a successful response. Errors: ErrNotFound, ErrUnavailable.
	Call(ctx context.Context, address, method, path string, body io.Reader) (io.ReadCloser, error)
	// Send passes a message to ReceiveMirror of the server at an address, and waits for the result until a deadline.
	Send(ctx context.Context, address string, message []byte, deadline time.Time) error
}

// StandbyConfig has the dependencies of a Standby.
type StandbyConfig struct {
	Peer    *store.Peer
	Peers   peers
	History *history.History
	Audit   *audit.Log
	// Dir is the server's directory, and ImageDir that of its disk images.
	Dir, ImageDir string
	Log           *slog.Logger
}

// Standby keeps a server's copies of the leader's data current. It runs on every one of several servers, also while that server leads.
type Standby struct {
	cfg      StandbyConfig
	follower *replication.Follower
	images   *replication.Images
	index    replication.IndexCopy
	// wake has capacity 1 and triggers a heartbeat.
	wake chan struct{}
}

// NewStandby returns a Standby, which Run drives.
func NewStandby(ctx context.Context, cfg StandbyConfig) (s *Standby, err error) {
	replication.RemoveScratch(cfg.Dir)
	s = &Standby{cfg: cfg, wake: make(chan struct{}, 1)}
	s.images = replication.NewImages(cfg.ImageDir, s.fetchImage, cfg.Log)
	s.follower, err = replication.NewFollower(ctx, replication.FollowerConfig{
		Entries: cfg.Peer.Local, History: cfg.History, Audit: cfg.Audit, Dir: cfg.Dir, Log: cfg.Log,
		Fetch: s.fetchCopy,
	})
	return s, err
}

// fetchCopy requests the leader's history and audit log. It does not wait for a leader, because this server may be about to lead and must
// then learn that it cannot.
func (s *Standby) fetchCopy(ctx context.Context) (io.ReadCloser, error) {
	waiting, cancel := context.WithTimeout(ctx, heartbeatInterval)
	defer cancel()
	address, _, err := s.cfg.Peers.Leader(waiting)
	if err != nil {
		return nil, errdefs.Unavailablef("no other server is the leader")
	}
	return s.cfg.Peers.Call(ctx, address, http.MethodGet, copyPath, nil)
}

// NewWriter returns the log writer for a term of this server.
func (s *Standby) NewWriter(ctx context.Context, term *store.Term) (*replication.Writer, error) {
	return replication.NewWriter(ctx, term, s.follower)
}

// Run follows the leader until ctx is done.
func (s *Standby) Run(ctx context.Context) {
	var loops sync.WaitGroup
	defer loops.Wait()
	loops.Go(func() { s.follower.Run(ctx) })
	loops.Go(func() {
		s.images.Run(ctx, func() {
			select {
			case s.wake <- struct{}{}:
			default:
			}
		})
	})
	loops.Go(func() { s.eachTerm(ctx, s.followIndex) })
	s.eachTerm(ctx, s.sendHeartbeats)
}

// eachTerm calls f whenever another server leads, and again after f has failed.
func (s *Standby) eachTerm(ctx context.Context, f func(ctx context.Context, leader string) error) {
	for ctx.Err() == nil {
		address, term, err := s.cfg.Peers.Leader(ctx)
		if err != nil {
			return
		}
		own, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(term, cancel)
		if err := f(own, address); own.Err() == nil {
			s.cfg.Log.LogAttrs(ctx, slog.LevelDebug, "request to the leader failed; retrying", slog.String("leader", address), slog.Any("err", err))
			retry.Wait(own, heartbeatInterval)
		}
		stop()
		cancel()
	}
}

func (s *Standby) followIndex(ctx context.Context, leader string) error {
	feed, err := s.cfg.Peers.Call(ctx, leader, http.MethodGet, feedPath, nil)
	if err != nil {
		return err
	}
	return errors.Join(s.index.Follow(feed), feed.Close())
}

func (s *Standby) sendHeartbeats(ctx context.Context, leader string) error {
	tick := time.NewTicker(heartbeatInterval)
	defer tick.Stop()
	for {
		if err := s.sendHeartbeat(ctx, leader); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-tick.C:
		case <-s.wake:
		}
	}
}

func (s *Standby) sendHeartbeat(ctx context.Context, leader string) error {
	ctx, cancel := context.WithTimeout(ctx, heartbeatTimeout)
	defer cancel()
	beat := heartbeat{ID: s.cfg.Peer.File.ID}
	beat.Applied, _ = s.follower.Durable(ctx) // 0 makes the leader show this server as syncing
	in := s.images.Inventory()
	beat.Images, beat.Failed, beat.MissingImages = in.Present, in.Failed, in.Missing
	var resp heartbeatResponse
	err := s.cfg.Audit.HandOver(s.follower.Logged(), func(records []audit.Pending) error {
		beat.Audit = records
		text, err := json.Marshal(beat)
		if err != nil {
			return err
		}
		body, err := s.cfg.Peers.Call(ctx, leader, http.MethodPost, heartbeatPath, bytes.NewReader(text))
		if err != nil {
			return err
		}
		defer func() { _ = body.Close() }() // only read
		if text, err = io.ReadAll(body); err != nil {
			return err
		}
		return json.Unmarshal(text, &resp)
	})
	if err == nil {
		s.images.Want(resp.Images, true)
	}
	return err
}

// ServeImage serves a request for ImagePath.
func (s *Standby) ServeImage(w http.ResponseWriter, r *http.Request) {
	f, err := s.images.Open(strings.TrimPrefix(r.URL.Path, ImagePath))
	if err != nil {
		http.Error(w, err.Error(), http.StatusNotFound)
		return
	}
	defer func() { _ = f.Close() }() // only read
	http.ServeContent(w, r, "", time.Time{}, f)
}

func (s *Standby) fetchImage(ctx context.Context, digest string) (io.ReadCloser, error) {
	all, err := s.cfg.Peer.Local.Servers(ctx)
	if err != nil {
		return nil, err
	}
	at, _ := findHolder(ctx, s.cfg.Peers, addresses(all, s.cfg.Peer.File.ID), ImagePath+digest)
	if at == "" {
		return nil, errdefs.NotFoundf("no reachable server has image %s", digest)
	}
	return s.cfg.Peers.Call(ctx, at, http.MethodGet, ImagePath+digest, nil)
}

// FetchUpload implements templates.FetchUpload.
func (s *Standby) FetchUpload(ctx context.Context, name string) (io.ReadCloser, error) {
	all, err := s.cfg.Peer.Local.Servers(ctx)
	if err != nil {
		return nil, err
	}
	return fetchPatiently(ctx, s.cfg.Peers, addresses(all, s.cfg.Peer.File.ID), UploadPath+name)
}

// addresses returns the cluster ports of all servers except one.
func addresses(all []types.Server, except string) (out []string) {
	for i := range all {
		if all[i].ID != except {
			out = append(out, all[i].Address)
		}
	}
	return out
}
