package join

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/server/servers"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// Directories that a server's join creates in the data directory.
const (
	// StagingDir has the new server's files until its replica is complete.
	StagingDir = "server-staging"
	// ReplacedDir has the state of an earlier server that was removed from the same cluster.
	ReplacedDir = "server-replaced"
)

const (
	// serverJoinTimeout is how long a server waits for its turn. It is less than the lifetime of a launched host's token.
	serverJoinTimeout = 4 * time.Minute
	// connectTimeout is how long it retries a cluster port that accepts no connections, as during the restart of the first server.
	connectTimeout = 20 * time.Second
	// remindInterval is how often it repeats what it is waiting for.
	remindInterval = 15 * time.Second
	joinRetryDelay = 250 * time.Millisecond
)

// SharedFiles returns the paths, relative to the data directory, of the secrets that a server receives when it joins.
func SharedFiles() (paths []string) {
	for _, name := range store.SharedFiles() {
		paths = append(paths, filepath.Join(datadir.StoreDir(""), name))
	}
	for _, name := range auth.CAFiles() {
		paths = append(paths, filepath.Join("tls", name)) // the CA that clients trust
	}
	return paths
}

// ServerAddress returns the HOST:PORT at which other hosts reach a server's cluster port. The host is the first that is set of
// cluster-advertise, node-address, chosen and cluster-addr. Otherwise it is this host's address on the route to the server at via.
func ServerAddress(cfg *config.Config, chosen, via string) string {
	if cfg.ClusterAdvertise != "" {
		return cfg.ClusterAdvertise
	}
	bound, port, _ := net.SplitHostPort(cfg.ClusterAddr) // validated when the settings were loaded
	if ip := net.ParseIP(bound); ip != nil && ip.IsUnspecified() {
		bound = ""
	}
	host := cmp.Or(socket.Hostname(cfg.NodeAddress), socket.Hostname(chosen), bound)
	if host == "" {
		if host = socket.OwnAddress(via); socket.IsLoopback(host) && !socket.IsLoopback(socket.Hostname(via)) {
			host = socket.OwnAddress(socket.DefaultRouteProbe) // that server's name does not resolve now
		}
	}
	return net.JoinHostPort(host, port)
}

// serverJoin is one attempt to become a server.
type serverJoin struct {
	*join

	cfg     *config.Config
	request *clusterv1.JoinServerRequest
	notify  func(message string)
}

func (j *serverJoin) staged(path ...string) string {
	return filepath.Join(append([]string{j.dataDir, StagingDir}, path...)...)
}

// runServer joins a host whose data directory is locked as a server. A node of the same cluster retains its ID and its sandboxes.
func (j *join) runServer(ctx context.Context, cfg *config.Config, held *datadir.Lock, o Options) (Result, error) {
	existing, kept, err := j.checkServerDir(ctx)
	if err != nil {
		return Result{}, err
	}
	if existing.ID != "" && !existing.Removed && kept.TokenID == j.token.ID {
		return j.joinedServer(existing, kept, true), nil
	}
	if kept.Name != "" && j.name == "" {
		j.choices.Name, j.choices.Address = kept.Name, cmp.Or(j.choices.Address, kept.Address)
		if len(j.choices.Labels) == 0 {
			j.choices.Labels = kept.Labels
		}
	}
	s := &serverJoin{join: j, cfg: cfg, notify: o.Notify}
	if s.notify == nil {
		s.notify = func(string) {}
	}
	if err := s.prepare(ctx, held.Holder.Node, existing, o.Version); err != nil {
		return Result{}, err
	}
	s.notify("joining through " + j.server)
	file, err := s.copyStore(ctx, existing)
	if err != nil {
		return Result{}, err
	}
	if file == existing {
		return j.joinedServer(file, j.choices, true), os.RemoveAll(s.staged())
	}
	return j.joinedServer(file, j.choices, false), s.finish()
}

// checkServerDir returns ErrConflict unless the data directory is empty, or belongs to a node or one of several servers of the token's cluster.
func (j *join) checkServerDir(ctx context.Context) (existing store.PeerFile, kept Choices, err error) {
	if kept, err = ReadChoices(j.dataDir); err != nil {
		return existing, kept, err
	}
	var clusterID string
	dir := datadir.StoreDir(j.dataDir)
	switch id, idErr := OpenIdentity(j.dataDir); {
	case store.IsReplicated(dir):
		if existing, err = store.ReadPeerFile(dir); err != nil {
			return existing, kept, err
		}
		clusterID = existing.ClusterID
	case datadir.IsServer(j.dataDir):
		return existing, kept, serverDirError(j.dataDir)
	case errors.Is(idErr, errdefs.ErrNotFound), idErr == nil && !id.Joined():
		return existing, Choices{}, nil
	case idErr != nil:
		return existing, kept, idErr
	case id.Member().Role != types.RoleNode:
		return existing, kept, errdefs.Conflictf("this host is a %s of a cluster: run `cloister leave` first", id.Member().Role)
	default:
		clusterID = id.ClusterID()
	}
	if kept.Fingerprint == j.token.Fingerprint {
		return existing, kept, nil
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	theirs, err := auth.FetchClusterID(ctx, j.server, j.token.Fingerprint)
	if err != nil {
		return existing, kept, fmt.Errorf("join through %s: %w", j.server, joinError(err))
	}
	if theirs != clusterID {
		return existing, kept, errdefs.Conflictf("this host belongs to cluster %.8s, but the token is for cluster %.8s: run `cloister leave` first", clusterID, theirs)
	}
	return existing, kept, nil
}

// prepare builds the request. The server's ID is on disk before it is sent, so a lost response does no harm.
func (j *serverJoin) prepare(ctx context.Context, known types.NodeID, existing store.PeerFile, version string) error {
	id := existing.ID
	if text, err := os.ReadFile(j.staged("id")); err == nil {
		id = string(text)
	} else if id == "" || existing.Removed || store.Damage(datadir.StoreDir(j.dataDir)) != "" {
		id = string(types.NewNodeID())
	}
	node, err := j.nodeID(ctx, known)
	address := ServerAddress(j.cfg, j.choices.Address, j.server)
	_, storePort, _ := net.SplitHostPort(j.cfg.StoreAddr) // validated when the settings were loaded
	j.request = &clusterv1.JoinServerRequest{
		Token: j.token.Text, Name: j.choices.Name, Version: version, NodeId: string(node), Number: j.number, Settings: j.cfg.SharedSettings(),
		Address: address, StoreAddress: net.JoinHostPort(socket.Hostname(address), storePort), AdoptsOverlay: j.cfg.AdoptsOverlay(),
	}
	return errors.Join(err, j.storeID(id))
}

// storeID sets the ID in the request, and stores it.
func (j *serverJoin) storeID(id string) error {
	j.request.Id = id
	if err := errors.Join(os.MkdirAll(j.staged(), 0o700), durable.Write(j.staged("id"), []byte(id), 0o600)); err != nil {
		return fmt.Errorf("store the server's ID: %w", err)
	}
	return nil
}

// copyStore retries until the cluster has admitted this server and the staged replica has its data. It returns the replica's identity.
func (j *serverJoin) copyStore(ctx context.Context, existing store.PeerFile) (store.PeerFile, error) {
	began, responded, notified, last := time.Now(), time.Now(), time.Now(), ""
	for {
		resp, reached, err := j.send(ctx)
		if reached {
			responded = time.Now()
		}
		file := existing
		if resp.GetIdTaken() {
			err = cmp.Or(j.storeID(string(types.NewNodeID())), errdefs.Unavailablef("another server has this host's old ID"))
		}
		if err == nil && (!resp.GetMember() || existing.ID != j.request.GetId()) {
			file, err = j.startReplica(ctx, resp)
		}
		if !errors.Is(err, errdefs.ErrUnavailable) || time.Since(began) > serverJoinTimeout || time.Since(responded) > connectTimeout {
			return file, err
		}
		if reached && (err.Error() != last || time.Since(notified) > remindInterval) {
			last, notified = err.Error(), time.Now()
			j.notify("waiting: " + last)
		}
		if !retry.Wait(ctx, joinRetryDelay) {
			return file, ctx.Err()
		}
	}
}

// send sends one request, and reports whether a server responded. It listens on the store port meanwhile, so that the server can test it.
func (j *serverJoin) send(ctx context.Context) (resp *clusterv1.JoinServerResponse, reached bool, err error) {
	l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", j.cfg.StoreAddr)
	if err != nil {
		return nil, false, errdefs.Conflictf("listen on %s: %v; choose another address with --store-addr", j.cfg.StoreAddr, err)
	}
	defer func() { _ = l.Close() }() // nothing was accepted
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	transport := &http.Transport{TLSClientConfig: auth.PinnedTLS(j.token.Fingerprint), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	resp, err = clusterv1connect.NewServerServiceClient(&http.Client{Transport: transport}, "https://"+j.server).JoinServer(ctx, j.request)
	switch {
	case err == nil:
		return resp, true, nil
	case connect.CodeOf(err) == connect.CodeUnimplemented:
		return nil, true, errdefs.Unsupportedf("the server at %s runs version 0.2 or earlier, which supports only one server: upgrade it first", j.server)
	case connect.IsWireError(err) && connect.CodeOf(err) != connect.CodeCanceled:
		return nil, true, joinError(err)
	}
	if err = joinError(err); !errors.Is(err, errdefs.ErrDenied) && !errors.Is(err, errdefs.ErrUnavailable) {
		err = errdefs.Unavailablef("%v", err) // the connection broke
	}
	return nil, false, fmt.Errorf("join through %s: %w", j.server, err)
}

// startReplica starts the staged replica until it has received the store. If the cluster counts this server as started, an earlier attempt
// has done that.
func (j *serverJoin) startReplica(ctx context.Context, resp *clusterv1.JoinServerResponse) (store.PeerFile, error) {
	if err := config.StoreOverlay(j.dataDir, cmp.Or(resp.GetChosenOverlay(), j.cfg.ChosenOverlay())); err != nil {
		return store.PeerFile{}, err
	}
	dir := datadir.StoreDir(j.staged())
	if resp.GetMember() {
		if !store.HasStarted(dir) {
			return store.PeerFile{}, errdefs.Conflictf("the cluster has this server, but its copy of the store is missing: run `cloister server rm %s` on another server, "+
				"and join with a new token", j.request.GetName())
		}
		return store.ReadPeerFile(dir)
	}
	if err := servers.ProbeStorePort(ctx, resp.GetStoreAddress()); err != nil {
		return store.PeerFile{}, errdefs.Conflictf("this host cannot reach the leader's store port: %v", err)
	}
	if err := os.RemoveAll(dir); err != nil {
		return store.PeerFile{}, err
	}
	for name, content := range resp.GetFiles() {
		if !slices.Contains(SharedFiles(), name) {
			continue // a later version's
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(j.staged(name)), 0o700), durable.Write(j.staged(name), content, 0o600)); err != nil {
			return store.PeerFile{}, fmt.Errorf("store the cluster's secrets: %w", err)
		}
	}
	file := store.PeerFile{ID: j.request.GetId(), ClusterID: resp.GetClusterId(), Via: j.server, Members: resp.GetMembers()}
	if err := file.Write(dir); err != nil {
		return file, err
	}
	peer, err := store.OpenPeer(ctx, store.PeerConfig{
		Config: store.Config{Dir: dir, Logger: slog.New(slog.DiscardHandler)}, Listen: j.cfg.StoreAddr, Address: j.request.GetStoreAddress(),
	})
	if err != nil {
		return file, fmt.Errorf("copy the store: %w", err)
	}
	return file, peer.Close()
}

// finish moves the staged files into place. The host is a server from the last move on.
func (j *serverJoin) finish() error {
	file, err := store.ReadPeerFile(datadir.StoreDir(j.staged()))
	if file.Members = ""; err == nil { // an empty replica must never start as this member again
		err = file.Write(datadir.StoreDir(j.staged()))
	}
	if err = errors.Join(err, j.choices.write(j.dataDir), os.MkdirAll(filepath.Join(j.dataDir, "tls"), 0o700)); err != nil {
		return err
	}
	for _, name := range slices.Backward(auth.CAFiles()) { // the key goes first
		if err := durable.Move(j.staged("tls", name), filepath.Join(j.dataDir, "tls", name)); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	server, replaced := filepath.Join(j.dataDir, "server"), filepath.Join(j.dataDir, ReplacedDir)
	if datadir.IsServer(j.dataDir) {
		if err := errors.Join(os.RemoveAll(replaced), durable.Move(server, replaced)); err != nil {
			return err
		}
	}
	if err := durable.Move(j.staged("server"), server); err != nil {
		return err
	}
	return errors.Join(auth.Remove(filepath.Join(j.dataDir, IdentityDir)), os.RemoveAll(j.staged()))
}

func (j *join) joinedServer(file store.PeerFile, kept Choices, again bool) Result {
	return Result{Role: string(types.RoleServer), ID: file.ID, Name: cmp.Or(kept.Name, j.choices.Name), ClusterID: file.ClusterID, Servers: []string{j.server}, Again: again}
}

// runningServer handles a server's join while the data directory is locked.
func (j *join) runningServer(ctx context.Context, busy error) (Result, error) {
	if !errors.Is(busy, errdefs.ErrConflict) {
		return Result{}, busy
	}
	existing, kept, err := j.checkServerDir(ctx)
	if err != nil {
		return Result{}, err
	}
	if existing.ID == "" {
		return Result{}, errdefs.Conflictf("this host's daemon is running: stop it with `cloister down`, then repeat this command; its sandboxes continue to run")
	}
	done := j.joinedServer(existing, kept, true)
	done.Running = true
	return done, nil
}
