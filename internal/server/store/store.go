package store

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3client"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/lockfile"
)

// sizeCheckEvery is how often Run compares the store's size with its limit.
const sizeCheckEvery = time.Minute

// Config configures a Store.
type Config struct {
	// Dir is the store's directory. Open creates it with mode 0700 if necessary. Only one process can have it open.
	Dir string
	// Logger receives the store's log and etcd's warnings.
	Logger *slog.Logger
	// QuotaBytes limits the size of the database: 4 GiB by default. A full store rejects writes with ErrExhausted.
	QuotaBytes int64
}

// Store has the cluster's persistent records.
type Store struct {
	*base
	*SecretRecords
	*KeyRecords
	*MemberRecords
	*NodeRecords
	*PlacementRecords
	*TemplateRecords
	*ProjectRecords
	*UserRecords
	*AuditRecords
	*VolumeRecords
	*NetworkRecords
	*VMRecords
	*WorkshopRecords
	*ServerRecords
	*LogRecords

	dir string
	// lock is nil in a Store that shares the etcd member of a Peer.
	lock *os.File
	// etcd is nil in an ephemeral Store.
	etcd  *embed.Etcd
	quota int64
}

// base has the dependencies that all record types share.
type base struct {
	client *clientv3.Client
	log    *slog.Logger
}

// Open starts the store of a single server in cfg.Dir and returns once it is ready. etcd's goroutines run until Close.
// Errors: ErrConflict when another process has the directory open, or when the store is replicated.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	if IsReplicated(cfg.Dir) {
		return nil, errdefs.Conflictf("the store in %s is one of several replicas and cannot be opened alone", cfg.Dir)
	}
	s, err := openWith(ctx, cfg, startMember)
	if err != nil {
		return nil, err
	}
	if err := s.clearSpaceAlarm(ctx); err != nil {
		cfg.Logger.LogAttrs(ctx, slog.LevelError, "the cluster store is full and rejects writes", slog.Any("err", err))
	}
	if err := s.load(ctx); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// openWith locks and prepares the directory, and starts etcd with start.
func openWith(ctx context.Context, cfg Config, start func(context.Context, Config) (*embed.Etcd, error)) (*Store, error) {
	if cfg.Dir == "" || cfg.Logger == nil {
		return nil, errdefs.Invalidf("store: a directory and a logger are required")
	}
	if cfg.QuotaBytes == 0 {
		cfg.QuotaBytes = defaultQuota
	}
	if err := os.MkdirAll(cfg.Dir, 0o700); err != nil {
		return nil, fmt.Errorf("create store directory: %w", err)
	}
	if err := os.Chmod(cfg.Dir, 0o700); err != nil { //nolint:gosec // a directory needs the execute bit
		return nil, fmt.Errorf("set permissions of store directory: %w", err)
	}
	lock, err := lockDir(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if err := discardIncompleteStart(cfg.Dir, cfg.Logger); err != nil {
		return nil, errors.Join(err, lockfile.Release(lock))
	}
	seal, err := openSealer(filepath.Join(cfg.Dir, masterKeyName), isNew(cfg.Dir))
	if err != nil {
		return nil, errors.Join(err, lockfile.Release(lock))
	}
	ReleaseSpare(cfg.Dir)
	e, err := start(ctx, cfg)
	if err != nil {
		return nil, errors.Join(err, lockfile.Release(lock))
	}
	if err := markBooted(cfg.Dir); err != nil {
		e.Close()
		return nil, errors.Join(err, lockfile.Release(lock))
	}
	if err := reserve(cfg.Dir); err != nil {
		cfg.Logger.LogAttrs(ctx, slog.LevelWarn, "disk space for the cluster store not reserved", slog.Any("err", err))
	}
	s := newStore(cfg, e, seal)
	s.lock = lock
	return s, nil
}

// load checks the format and fills the in-memory caches.
func (s *Store) load(ctx context.Context) error {
	if _, err := s.Format(ctx); err != nil {
		return err
	}
	return errors.Join(s.loadKeys(ctx), s.loadUsers(ctx), s.loadMembers(ctx), s.loadVolumes(ctx), s.loadNetworks(ctx), s.vms.load(ctx), s.images.load(ctx), s.workshops.load(ctx))
}

// isNew reports whether dir has no etcd member data.
func isNew(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "member"))
	return errors.Is(err, os.ErrNotExist)
}

func newStore(cfg Config, e *embed.Etcd, seal sealer) *Store {
	s := newRecords(&base{client: v3client.New(e.Server), log: cfg.Logger}, seal)
	s.dir, s.quota, s.etcd, s.raft = cfg.Dir, cfg.QuotaBytes, e, e.Server
	return s
}

// OpenEphemeral returns a store on an empty backend, with a master key that is not saved. It has only the records: no status, backups or raft
// members. Package storetest uses it.
func OpenEphemeral(client *clientv3.Client, log *slog.Logger) (*Store, error) {
	seal, err := newSealer(newMasterKey())
	if err != nil {
		return nil, err
	}
	return newRecords(&base{client: client, log: log}, seal), nil
}

func newRecords(b *base, seal sealer) *Store {
	return &Store{
		base:          b,
		SecretRecords: &SecretRecords{base: b, seal: seal, secrets: newCollection[sealed](b.client, "secrets", "secret")},
		KeyRecords: &KeyRecords{
			base: b, keys: newCollection[Key](b.client, "keys", "key"), guards: newCollection[guard](b.client, "guards", "guard"),
			keyUse: newCollection[keyUse](b.client, "key-uses", "use of key"), cache: newKeyCache(), uses: keyUses{at: make(map[string]time.Time)},
		},
		ProjectRecords: &ProjectRecords{b},
		UserRecords:    &UserRecords{base: b, users: newCollection[types.User](b.client, "users", "user"), mirror: newMirror[types.User]()},
		AuditRecords:   &AuditRecords{base: b, server: soleServer},
		ServerRecords:  &ServerRecords{base: b, servers: newCollection[types.Server](b.client, "servers", "server")},
		LogRecords:     &LogRecords{b},
		VolumeRecords:  &VolumeRecords{base: b, volumes: newCollection[types.Volume](b.client, "volumes", "volume"), volumeCache: newMirror[types.Volume]()},
		NetworkRecords: &NetworkRecords{
			base: b, networks: newCollection[types.Network](b.client, "networks", "network"),
			networkNodes: newCollection[types.NetworkNode](b.client, "network-nodes", "network allocation of node"), networkCache: newMirror[types.Network](),
		},
		VMRecords:        newVMRecords(b),
		WorkshopRecords:  newWorkshopRecords(b),
		MemberRecords:    &MemberRecords{base: b, revocations: newRevocations()},
		NodeRecords:      &NodeRecords{base: b, nodes: newCollection[types.Node](b.client, "nodes", "node")},
		PlacementRecords: &PlacementRecords{base: b},
		TemplateRecords: &TemplateRecords{
			base: b, templates: newCollection[storedTemplate](b.client, "templates", "template"),
			names: newCollection[templateName](b.client, "template-names", "template name"),
		},
	}
}

// Run updates the in-memory caches from etcd watches, flushes the last use of keys and monitors the store's size. It returns nil when ctx
// is done, and an error if etcd stops.
func (s *Store) Run(ctx context.Context) error {
	g, inner := errgroup.WithContext(ctx)
	g.Go(func() error { return watch(inner, s.keys, s.cache.watcher()) })
	g.Go(func() error { return watch(inner, s.users, s.mirror.watcher()) })
	g.Go(func() error { return watch(inner, s.volumes, s.volumeCache.watcher()) })
	g.Go(func() error { return watch(inner, s.networks, s.networkCache.watcher()) })
	g.Go(func() error { return watch(inner, s.vms.records, s.vms.cache.watcher()) })
	g.Go(func() error { return watch(inner, s.images.records, s.images.cache.watcher()) })
	g.Go(func() error { return watch(inner, s.workshops.records, s.workshops.cache.watcher()) })
	g.Go(func() error { return s.followMembers(inner) })
	if s.lock != nil { // otherwise the Peer does
		g.Go(func() error { return s.watchSize(inner) })
	}
	g.Go(func() error { return s.writeUses(inner) })
	var stopped <-chan struct{}
	if s.etcd != nil {
		stopped = s.etcd.Server.StopNotify()
	}
	g.Go(func() error {
		select {
		case <-inner.Done():
			return inner.Err()
		case <-stopped:
			return errdefs.Unavailablef("etcd stopped unexpectedly; see its log lines for the reason")
		}
	})
	err := g.Wait()
	if ctx.Err() != nil {
		return nil //nolint:nilerr // cancellation is the normal way to stop
	}
	return fmt.Errorf("run store: %w", err)
}

// watchSize warns when the database passes 50% and 80% of its limit, and maintains the spare file.
func (s *Store) watchSize(ctx context.Context) error {
	tick := time.NewTicker(sizeCheckEvery)
	defer tick.Stop()
	warned := int64(0)
	for {
		size := s.etcd.Server.Backend().Size() // what the limit counts, free pages included
		level := fillLevel(size, s.quota)
		if level > warned {
			s.log.LogAttrs(ctx, slog.LevelWarn, "cluster store is filling up", slog.Int64("above_percent", level),
				slog.Int64("quota_bytes", s.quota), slog.Int64("size_bytes", size))
		}
		warned = level
		if level > 0 {
			if err := s.clearSpaceAlarm(ctx); err != nil && ctx.Err() == nil {
				s.log.LogAttrs(ctx, slog.LevelError, "the cluster store is full and rejects writes", slog.Any("err", err))
			}
		}
		if err := allocateSpare(s.dir); err != nil {
			s.log.LogAttrs(ctx, slog.LevelWarn, "disk space for the next start of the cluster store not reserved", slog.Any("err", err))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// fillLevel returns the highest warning level, in percent, that size has reached; 0 for none.
func fillLevel(size, quota int64) int64 {
	for _, percent := range []int64{80, 50} {
		if size >= quota/100*percent {
			return percent
		}
	}
	return 0
}

// Close stops the store, waits for etcd's goroutines and unlocks the directory. It may be called only once. Closing a leader's store leaves
// its Peer running.
func (s *Store) Close() error {
	err := s.client.Close()
	if errors.Is(err, context.Canceled) {
		err = nil // how the in-process client reports that it was closed
	}
	if s.lock != nil {
		s.etcd.Close()
		err = errors.Join(err, lockfile.Release(s.lock))
	}
	if err != nil {
		return fmt.Errorf("close store: %w", err)
	}
	return nil
}

// Status describes the state of the store.
type Status struct {
	// Revision increases by one with each write.
	Revision int64
	// SizeBytes is the size of the database file. InUseBytes excludes its free pages.
	SizeBytes  int64
	InUseBytes int64
	QuotaBytes int64
	Members    int
	// Leader is false while etcd has no raft leader. Writes fail then.
	Leader bool
}

// Status returns the state of the store. It is cheap and sends no request.
func (s *Store) Status() Status {
	srv := s.etcd.Server
	return Status{
		Revision: srv.KV().Rev(), SizeBytes: srv.Backend().Size(), InUseBytes: srv.Backend().SizeInUse(),
		QuotaBytes: s.quota, Members: len(srv.Cluster().Members()), Leader: srv.Leader() != 0,
	}
}

// Ping checks that the store can serve a linearizable read.
func (s *Store) Ping(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, opTimeout)
	defer cancel()
	if _, err := s.client.Get(ctx, root, clientv3.WithCountOnly()); err != nil {
		return fmt.Errorf("ping store: %w", mapError(err))
	}
	return nil
}
