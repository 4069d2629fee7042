package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.uber.org/zap" //nolint:depguard // etcd requires its logger
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// Tuning of a replicated etcd member. A follower starts an election after one to two election timeouts without a heartbeat.
const (
	peerTickMillis     = 100
	peerElectionMillis = 1000
	// peerFeatureGates omits the corruption check at the start, which waits for every dead server.
	peerFeatureGates = "CompactHashCheck=true"
	// quorumWait is how long OpenPeer waits for a leader, so that the first reads are current.
	quorumWait = 3 * time.Second
)

// Names in the directory of a replicated store.
const (
	peerFileName = "peer.json"
	peerCADir    = "tls"
)

// ErrRemoved means that the other servers have removed this one from the cluster.
var ErrRemoved = errors.New("this server was removed from the cluster")

// PeerFile describes a server's replica of the store. The file exists exactly if the store is replicated.
type PeerFile struct {
	// ID is the server's ID.
	ID        string `json:"id"`
	ClusterID string `json:"cluster_id"`
	// Via is the HOST:PORT of another server. The route to it determines this server's address.
	Via string `json:"via"`
	// Members is etcd's initial cluster. Only the first start of a joined server uses it.
	Members string `json:"members,omitempty"`
	Removed bool   `json:"removed,omitempty"`
	// SupersededBy is the name of a server that has continued the cluster without this one. Removed is set too.
	SupersededBy string `json:"superseded_by,omitempty"`
}

// IsReplicated reports whether the store in dir is one of several replicas.
func IsReplicated(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, peerFileName))
	return err == nil
}

// ReadPeerFile reads the PeerFile of the store in dir.
func ReadPeerFile(dir string) (PeerFile, error) {
	var f PeerFile
	text, err := os.ReadFile(filepath.Join(dir, peerFileName)) //nolint:gosec // the operator's data directory
	if err == nil {
		err = json.Unmarshal(text, &f)
	}
	if err != nil {
		return f, fmt.Errorf("read the server's identity: %w", err)
	}
	return f, nil
}

// Write stores f in dir, which makes that store a replicated one.
func (f PeerFile) Write(dir string) error {
	text, err := json.Marshal(f)
	if err == nil {
		err = durable.Write(filepath.Join(dir, peerFileName), append(text, '\n'), 0o600)
	}
	if err != nil {
		return fmt.Errorf("write the server's identity: %w", err)
	}
	return nil
}

// markRemoved records that etcd has stopped itself, and returns ErrRemoved. After any fatal error other than its removal, etcd exits the
// process.
func (f PeerFile) markRemoved(dir string) error {
	f.Removed = true
	return errors.Join(f.removal(), f.Write(dir))
}

// removal returns ErrRemoved with its reason.
func (f PeerFile) removal() error {
	if f.SupersededBy == "" {
		return ErrRemoved
	}
	return fmt.Errorf("%w, because server %s was recovered or restored without it", ErrRemoved, f.SupersededBy)
}

// CheckNotRemoved returns ErrRemoved, with its reason, if the replica in dir has learned that it was removed.
func CheckNotRemoved(dir string) error {
	if f, _ := ReadPeerFile(dir); f.Removed { // only a replica has the file
		return f.removal()
	}
	return nil
}

// MarkSuperseded records that another server has continued the cluster without this one, which must not start again. It returns ErrRemoved.
func (p *Peer) MarkSuperseded(by string) error {
	f := p.File
	f.SupersededBy = by
	return f.markRemoved(p.cfg.Dir)
}

// SharedFiles returns the paths, relative to the store's directory, of the secrets that every server needs before it can open its replica.
func SharedFiles() []string {
	files := []string{masterKeyName}
	for _, name := range auth.CAFiles() {
		files = append(files, filepath.Join(peerCADir, name))
	}
	return files
}

// PeerConfig configures a Peer.
type PeerConfig struct {
	Config
	// Listen is the listen address of the store port. If it is empty, the Peer is offline and read-only, and may have been removed.
	Listen string
	// Address is the HOST:PORT at which the other servers reach the store port.
	Address string
}

// Peer is a server's replica of the store. It is safe for concurrent use.
type Peer struct {
	// Local reads from this replica without contacting the other servers, so its results may be stale. Its caches other than the revocation
	// list are empty. Its writes need a quorum, and no term fences them, so they must change only this server's own records.
	Local *Store
	File  PeerFile
	cfg   Config
	// closeDatabase closes the file that an offline Peer reads.
	closeDatabase func() error
}

// OpenPeer starts a server's replica. Except on its first start, it succeeds without a quorum. Errors: ErrRemoved, and those of Open.
func OpenPeer(ctx context.Context, cfg PeerConfig) (*Peer, error) {
	file, err := ReadPeerFile(cfg.Dir)
	if err != nil {
		return nil, err
	}
	if file.Removed && cfg.Listen != "" {
		return nil, file.removal()
	}
	if _, err := readMasterKey(filepath.Join(cfg.Dir, masterKeyName)); err != nil { // open would create one for an empty replica
		recordDamage(cfg.Dir, err)
		return nil, err
	}
	s, err := openWith(ctx, cfg.Config, func(ctx context.Context, base Config) (*embed.Etcd, error) {
		cfg.Config = base
		return startPeer(ctx, cfg, file)
	})
	if err != nil {
		return nil, err
	}
	s.client.KV, s.server = localReads{s.client.KV, s.etcd.Server}, file.ID
	p := &Peer{Local: s, File: file, cfg: cfg.Config, closeDatabase: func() error { return nil }}
	stopping := s.etcd.Server.StoppingNotify()
	if cfg.Listen == "" {
		p.goOffline(ctx)
		stopping = nil
	}
	if _, err = s.Format(ctx); err == nil {
		err = s.loadMembers(ctx)
	}
	select {
	case <-stopping:
		err = file.markRemoved(cfg.Dir)
	default:
	}
	if err != nil {
		return nil, errors.Join(err, p.Close())
	}
	return p, nil
}

func startPeer(ctx context.Context, cfg PeerConfig, file PeerFile) (*embed.Etcd, error) {
	setSegmentBytes()
	first := isNew(cfg.Dir)
	if first && file.Members == "" {
		lost := errdefs.Unavailablef("the replica in %s has lost its data", cfg.Dir)
		recordDamage(cfg.Dir, lost)
		return nil, fmt.Errorf("%w: %s", lost, RepairAdvice)
	}
	c, err := peerConfig(cfg, file)
	if err != nil {
		return nil, err
	}
	e, err := startEtcd(c)
	if err != nil && !first {
		recordDamage(cfg.Dir, err)
		err = fmt.Errorf("%w; %s", err, remedy(cfg.Dir))
	}
	if err != nil {
		return nil, errdefs.Unavailablef("start etcd in %s: %v", cfg.Dir, err)
	}
	if first {
		return awaitReady(ctx, cfg.Config, e)
	}
	select {
	case <-e.Server.ReadyNotify():
	case <-e.Server.StopNotify(): // it was removed
	case <-time.After(quorumWait):
	case <-ctx.Done():
	}
	return e, nil
}

func peerConfig(cfg PeerConfig, file PeerFile) (*embed.Config, error) {
	c, err := memberConfig(cfg.Config, peerFeatureGates)
	if err != nil {
		return nil, err
	}
	c.Name, c.ClusterState, c.MaxLearners = file.ID, embed.ClusterStateFlagExisting, types.MaxServers-1
	c.TickMs, c.ElectionMs = peerTickMillis, peerElectionMillis
	c.InitialCluster = file.ID + "=" + unusedPeerURL
	if cfg.Listen == "" {
		return c, nil
	}
	hook := damageHook{cfg.Config}
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zapLogger(cfg.Logger).WithOptions(zap.WithPanicHook(hook), zap.WithFatalHook(hook)))
	host, port, err := net.SplitHostPort(cfg.Listen)
	if err != nil {
		return nil, errdefs.Invalidf("store-addr %q: %v", cfg.Listen, err)
	}
	if host == "" {
		host = net.IPv4zero.String()
	}
	c.ListenPeerUrls, c.AdvertisePeerUrls = []url.URL{peerURL(net.JoinHostPort(host, port))}, []url.URL{peerURL(cfg.Address)}
	if c.InitialCluster = file.ID + "=" + c.AdvertisePeerUrls[0].String(); isNew(cfg.Dir) {
		c.InitialCluster = file.Members
	}
	files, err := auth.IssueStoreCertificate(filepath.Join(cfg.Dir, peerCADir), file.ID)
	c.PeerTLSInfo = transport.TLSInfo{
		CertFile: files.Cert, KeyFile: files.Key, TrustedCAFile: files.CA, ClientCertAuth: true,
		ServerName: auth.StoreServerName, SkipClientSANVerify: true, // certificates name no addresses, so that these can change
	}
	c.TlsMinVersion = "TLS1.3"
	return c, err
}

func peerURL(address string) url.URL { return url.URL{Scheme: "https", Host: address} }

// localReads makes reads serializable, so that they need no quorum.
type localReads struct {
	clientv3.KV

	server *etcdserver.EtcdServer
}

// Get implements clientv3.KV. etcd closes its database when it learns of its removal, and a read would then panic. It waits for attached
// goroutines first.
func (l localReads) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (resp *clientv3.GetResponse, err error) {
	done := make(chan struct{})
	l.server.GoAttach(func() {
		defer close(done)
		resp, err = l.KV.Get(ctx, key, append(opts, clientv3.WithSerializable())...)
	})
	select {
	case <-done:
		return resp, err
	case <-l.server.StopNotify():
		return nil, errdefs.Unavailablef("the store has stopped")
	}
}

// Run maintains the revocation list and monitors the store's size. It returns nil when ctx is done, and an error if etcd stops.
// Errors: ErrRemoved.
func (p *Peer) Run(ctx context.Context) error {
	s := p.Local
	g, inner := errgroup.WithContext(ctx)
	g.Go(func() error { return watch(inner, s.members(), s.revocations.watcher()) })
	g.Go(func() error { return s.watchSize(inner) })
	g.Go(func() error {
		select {
		case <-inner.Done():
		case <-s.etcd.Server.ReadyNotify():
			_ = os.Remove(filepath.Join(p.cfg.Dir, damageName)) // usually missing
		}
		return nil
	})
	g.Go(func() error {
		select {
		case <-inner.Done():
			return inner.Err()
		case <-s.etcd.Server.StopNotify():
		}
		return p.File.markRemoved(p.cfg.Dir)
	})
	if err := g.Wait(); ctx.Err() == nil {
		return err
	}
	return nil
}

// Close stops the replica.
func (p *Peer) Close() error { return errors.Join(p.closeDatabase(), p.Local.Close()) }

// CheckServer returns ErrDenied unless this replica has the etcd member or the record of a server. A member has its name only after its
// first start, but is cheaper to find.
func (p *Peer) CheckServer(ctx context.Context, id string) error {
	for _, m := range p.Local.etcd.Server.Cluster().Members() {
		if m.IsStarted() && m.Name == id {
			return nil
		}
	}
	resp, err := p.Local.client.Get(ctx, p.Local.servers.key(id), clientv3.WithCountOnly())
	if err == nil && resp.Count == 0 {
		return errdefs.Deniedf("server %s was removed from the cluster", id)
	}
	return mapError(err)
}

// RaftID returns the ID of this server's etcd member.
func (p *Peer) RaftID() uint64 { return uint64(p.Local.etcd.Server.MemberID()) }

// RaftLeader returns the ID of the etcd member that this one follows, which is its own on the raft leader. It is 0 during an election.
func (p *Peer) RaftLeader() uint64 { return p.Local.etcd.Server.Lead() }

// RaftLeaderChanged returns a channel that is closed when the next raft leader is known.
func (p *Peer) RaftLeaderChanged() <-chan struct{} { return p.Local.etcd.Server.LeaderChangedNotify() }

// MoveRaftLeader makes another voter the raft leader, and returns once it is.
func (p *Peer) MoveRaftLeader(ctx context.Context, to uint64) error {
	if err := p.Local.etcd.Server.MoveLeader(ctx, p.RaftID(), to); err != nil {
		return errdefs.Unavailablef("transfer the leadership: %v", err)
	}
	return nil
}

// CopyTo creates the store of a single server from this replica.
func (p *Peer) CopyTo(ctx context.Context, cfg Config) error {
	entries, exportErr := p.Local.Export(ctx)
	key, err := os.ReadFile(filepath.Join(p.cfg.Dir, masterKeyName))
	if err = errors.Join(exportErr, err); err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(cfg.Dir, 0o700), durable.Write(filepath.Join(cfg.Dir, masterKeyName), key, 0o600)); err != nil {
		return fmt.Errorf("copy the master key: %w", err)
	}
	return Import(ctx, cfg, entries)
}

// Replicate prepares the store of a single server to become the first of several replicas. It stores self, whose RaftID it sets. The store
// remains a single one until the caller writes a PeerFile, and Replicate can be repeated until then.
func (s *Store) Replicate(ctx context.Context, self types.Server, firstEntry []byte) error {
	if err := auth.CreateStoreCA(filepath.Join(s.dir, peerCADir)); err != nil {
		return err
	}
	self.RaftID = uint64(s.etcd.Server.MemberID())
	record, err := s.servers.encode(self)
	if err != nil {
		return err
	}
	reset := []clientv3.Op{clientv3.OpDelete(s.servers.prefix, clientv3.WithPrefix()), clientv3.OpDelete(logPrefix, clientv3.WithPrefix())}
	first := []clientv3.Op{clientv3.OpPut(s.servers.key(self.ID), record), clientv3.OpPut(logKey(FirstLogPosition), string(firstEntry))}
	for _, ops := range [][]clientv3.Op{reset, first} {
		if _, _, err := commit(ctx, s.client, nil, ops); err != nil {
			return fmt.Errorf("store the first server: %w", err)
		}
	}
	if head, err := s.AuditHead(ctx); err == nil {
		if _, err := s.heads().put(ctx, self.ID, head); err != nil {
			return err
		}
	} else if !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	return s.setStoreAddress(ctx, self)
}
