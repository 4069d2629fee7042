package join

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
)

// Options specify the cluster to join and the host's role in it.
type Options struct {
	// Server is the HOST or HOST:PORT of the server's cluster port. The default port is 3003.
	Server, Token string
	// Role is node, proxy or server. The default is node.
	Role string
	// Name and Address override node-name and node-address. Labels, each KEY=VALUE, are added to node-labels.
	Name, Address string
	Labels        []string
	Version       string
	// Number is the launch ID, or 0 if the host was not launched.
	Number uint32
	// Node is the ID of a node that may run in this process, and so may have locked its journal.
	Node types.NodeID
	// Notify receives progress messages.
	Notify func(message string)
}

// Result describes a host's membership.
type Result struct {
	Role      string    `json:"role"`
	ID        string    `json:"id"`
	Name      string    `json:"name"`
	ClusterID string    `json:"cluster_id"`
	Servers   []string  `json:"servers"`
	ExpiresAt time.Time `json:"expires_at"`
	// Running is true if the daemon is already running. Again is true if the host had already joined, so the token was not used.
	Running bool `json:"running"`
	Again   bool `json:"again"`
	// Duplicate is set by Leave if this host was a copy of another member, which remains.
	Duplicate bool `json:"duplicate,omitempty"`
}

// defaultClusterPort is the port of a server address that specifies none.
const defaultClusterPort = "3003"

// joinTimeout limits the join request.
const joinTimeout = 30 * time.Second

// Join makes the host a member of a cluster and stores its identity in the data directory. It is idempotent: a repeated join resumes with
// the same identity.
//
// Errors: ErrConflict if the data directory belongs to a server, another cluster or another role; ErrDenied if the token is invalid or the
// server does not match it; ErrUnavailable if the server is unreachable.
func Join(ctx context.Context, cfg *config.Config, o Options) (Result, error) {
	j, err := newJoin(cfg, o)
	if err != nil {
		return Result{}, err
	}
	held, err := datadir.Acquire(ctx, cfg.DataDir, o.Version)
	if err != nil && j.role == types.RoleServer {
		return j.runningServer(ctx, err)
	}
	if err != nil {
		return j.running(ctx, err)
	}
	defer held.Release()
	return j.run(ctx, cfg, held, o)
}

// WithLock is Join for a caller that has already locked the data directory.
func WithLock(ctx context.Context, cfg *config.Config, held *datadir.Lock, o Options) error {
	j, err := newJoin(cfg, o)
	if err == nil {
		_, err = j.run(ctx, cfg, held, o)
	}
	return err
}

// run joins a host whose data directory is locked.
func (j *join) run(ctx context.Context, cfg *config.Config, held *datadir.Lock, o Options) (Result, error) {
	if j.role == types.RoleServer {
		return j.runServer(ctx, cfg, held, o)
	}
	if datadir.IsServer(cfg.DataDir) {
		return Result{}, serverDirError(cfg.DataDir)
	}
	if err := j.open(ctx, held.Holder.Node); err != nil {
		return Result{}, err
	}
	valid := j.identity.Joined() && time.Now().Before(j.identity.Expires())
	if valid && j.originalTokenID == j.token.ID {
		return j.joined(true), j.choices.write(cfg.DataDir)
	}
	if o.Notify != nil {
		o.Notify("joining through " + j.server)
	}
	err := j.send(ctx, o.Version)
	if valid && j.remainsMember(err) {
		j.choices.TokenID = j.originalTokenID
		return j.joined(true), j.choices.write(cfg.DataDir)
	}
	if err != nil {
		return Result{}, err
	}
	return j.joined(false), nil
}

// remainsMember reports whether a host with a valid certificate remains a member although the join failed. It does if the server was unreachable,
// or if the rejected token may be the one that it originally joined with.
func (j *join) remainsMember(err error) bool {
	return errors.Is(err, errdefs.ErrUnavailable) || j.originalTokenID == "" && errors.Is(err, errdefs.ErrDenied)
}

// join is one attempt to become a member.
type join struct {
	dataDir string
	server  string
	role    types.Role
	token   auth.JoinToken
	choices Choices
	// name is the explicitly requested name, if any.
	name     string
	identity *auth.Identity
	number   uint32
	node     types.NodeID
	// originalTokenID is the ID of the token with which the host originally joined, or "" if that is unknown.
	originalTokenID string
}

func newJoin(cfg *config.Config, o Options) (*join, error) {
	token, err := auth.ParseJoinToken(o.Token)
	if err != nil {
		return nil, err
	}
	j := &join{dataDir: cfg.DataDir, role: types.RoleNode, token: token, number: o.Number, node: o.Node}
	if o.Role != "" {
		j.role = types.Role(o.Role)
	}
	if !j.role.Valid() {
		return nil, errdefs.Invalidf("role %.40q: expected node, proxy or server", o.Role)
	}
	if j.server, err = clusterAddress(o.Server); err != nil {
		return nil, err
	}
	all := *cfg
	all.NodeLabels = append(append([]string(nil), cfg.NodeLabels...), o.Labels...)
	labels, err := all.Labels()
	if err != nil {
		return nil, err
	}
	j.choices = Choices{Name: cfg.NodeName, Labels: labels, Address: cfg.NodeAddress, Fingerprint: token.Fingerprint, Server: j.server, TokenID: token.ID}
	if o.Name != "" {
		j.choices.Name, j.name = o.Name, o.Name
	}
	if o.Address != "" {
		j.choices.Address = o.Address
	}
	return j, nil
}

// clusterAddress validates a server address and adds the default port. Errors: ErrInvalid.
func clusterAddress(text string) (string, error) {
	text = strings.TrimSpace(text)
	host, port, err := net.SplitHostPort(text)
	if err != nil {
		host, port = strings.Trim(text, "[]"), defaultClusterPort
	}
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" || strings.ContainsAny(host, "/ @") {
		return "", errdefs.Invalidf("server %.80q: expected HOST or HOST:PORT, such as 192.0.2.1:3003", text)
	}
	return net.JoinHostPort(host, port), nil
}

// running handles a join while the data directory is locked. It succeeds if the daemon already has the requested membership. A member that
// the server has removed rejoins without a restart.
func (j *join) running(ctx context.Context, busy error) (Result, error) {
	if !errors.Is(busy, errdefs.ErrConflict) {
		return Result{}, busy
	}
	id, err := OpenIdentity(j.dataDir)
	if err != nil {
		if datadir.IsServer(j.dataDir) {
			return Result{}, serverDirError(j.dataDir)
		}
		return Result{}, busy
	}
	kept, err := ReadChoices(j.dataDir)
	if err != nil {
		return Result{}, err
	}
	if err := j.checkSame(ctx, id, kept); err != nil {
		return Result{}, err
	}
	again := kept.TokenID == j.token.ID
	if !again {
		j.originalTokenID = kept.TokenID
		err := callDaemon(ctx, j.dataDir, rejoinPath, rejoin{Server: j.server, Token: j.token.Text})
		if again = errors.Is(err, errdefs.ErrConflict) || j.remainsMember(err); err != nil && !again {
			return Result{}, err
		}
	}
	done, err := SetServer(j.dataDir, j.server)
	done.Again = again
	return done, err
}

// SetServer replaces the addresses of a member's server. A running member uses it for its next connection. The cluster's CA still
// authenticates the server. Errors: ErrInvalid for the address; ErrNotFound if the host has not joined.
func SetServer(dataDir, server string) (Result, error) {
	address, err := clusterAddress(server)
	if err != nil {
		return Result{}, err
	}
	id, err := OpenIdentity(dataDir)
	if err != nil {
		return Result{}, err
	}
	kept, err := ReadChoices(dataDir)
	if err != nil {
		return Result{}, err
	}
	if address != kept.Server {
		kept.Former = slices.DeleteFunc(id.Servers(), func(at string) bool { return at == address })
	}
	kept.Server = address
	done := (&join{identity: id, choices: kept}).joined(true)
	_, done.Running = datadir.HolderOf(dataDir)
	return done, kept.write(dataDir)
}

// ForgetTerm makes a member accept any server of its cluster again, even one with the state from before a restore.
func ForgetTerm(dataDir string) error {
	if err := os.Remove(TermPath(dataDir)); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// SetAddress replaces the address that a node was given when it joined. An empty one is detected automatically.
func SetAddress(dataDir, address string) error {
	kept, err := ReadChoices(dataDir)
	if err != nil || kept.Name == "" {
		return err
	}
	kept.Address = address
	return kept.write(dataDir)
}

// checkSame returns ErrConflict if the identity has another cluster, role or name than requested.
func (j *join) checkSame(ctx context.Context, id *auth.Identity, kept Choices) error {
	if kept.Fingerprint != j.token.Fingerprint && !j.isRotatedCA(ctx, id) {
		return errdefs.Conflictf("this host is %s of another cluster (CA %.8s…, but the token is for %.8s…): run `cloister leave` first, "+
			"or use another --data-dir for a second member", id.Member(), kept.Fingerprint, j.token.Fingerprint)
	}
	if id.Member().Role != j.role {
		return errdefs.Conflictf("this host is already a %s of the cluster (%s): run `cloister leave` first, or use another --data-dir for a second member",
			id.Member().Role, id.Member().ID)
	}
	if j.name != "" && j.name != kept.Name && id.Joined() {
		return errdefs.Conflictf("this host has joined as %s %s: to change its name, run `cloister leave` and join again", j.role, kept.Name)
	}
	return nil
}

// isRotatedCA reports whether the token is for the rotated CA of the host's own cluster.
func (j *join) isRotatedCA(ctx context.Context, id *auth.Identity) bool {
	if !id.Joined() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	cluster, err := auth.FetchClusterID(ctx, j.server, j.token.Fingerprint)
	return err == nil && cluster == id.ClusterID()
}

// open loads the identity of an earlier attempt, or creates one. The key and the ID are on disk before the request is sent, so a lost
// response does no harm.
func (j *join) open(ctx context.Context, known types.NodeID) error {
	id, err := OpenIdentity(j.dataDir)
	if err == nil {
		kept, err := ReadChoices(j.dataDir)
		if err != nil {
			return err
		}
		other := j.checkSame(ctx, id, kept)
		if other == nil || id.Joined() {
			j.originalTokenID = kept.TokenID
			j.identity = id
			return other
		}
		// Discard an unfinished attempt to join another cluster or with another role.
		if err := auth.Remove(filepath.Join(j.dataDir, IdentityDir)); err != nil {
			return err
		}
	} else if !errors.Is(err, errdefs.ErrNotFound) {
		return err
	}
	member := types.Member{Role: j.role, ID: string(types.NewNodeID())}
	if j.role == types.RoleNode {
		// Reuse the ID of this directory's earlier node, because its leftover host resources are named after it.
		if left, err := j.nodeID(ctx, known); err == nil && left != "" {
			member.ID = string(left)
		}
	}
	if err := j.choices.write(j.dataDir); err != nil {
		return err
	}
	j.identity, err = auth.NewIdentity(filepath.Join(j.dataDir, IdentityDir), member)
	return err
}

// nodeID returns the ID of the data directory's node, or "" if it has had none.
func (j *join) nodeID(ctx context.Context, known types.NodeID) (types.NodeID, error) {
	if j.node != "" {
		return j.node, nil
	}
	return datadir.NodeID(ctx, j.dataDir, known)
}

// request returns a certificate request. A host that has joined signs it with its current key, so that the server can distinguish it from
// another host that claims its ID.
func (j *join) request() (auth.Request, error) {
	if !j.identity.Joined() {
		return j.identity.NewRequest()
	}
	_, request, err := j.identity.ReadmitRequest()
	return request, err
}

// send sends the join request and stores the certificate.
func (j *join) send(ctx context.Context, version string) error {
	if !j.identity.Joined() { // store the choices before the server learns of this host
		if err := j.choices.write(j.dataDir); err != nil {
			return err
		}
	}
	request, err := j.request()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	transport := &http.Transport{TLSClientConfig: auth.PinnedTLS(j.token.Fingerprint), ForceAttemptHTTP2: true}
	defer transport.CloseIdleConnections()
	client := clusterv1connect.NewJoinServiceClient(&http.Client{Transport: transport}, "https://"+j.server)
	resp, err := client.Join(ctx, &clusterv1.JoinRequest{
		Token: j.token.Text, Role: roleToWire(j.role), Id: j.identity.Member().ID, Name: j.choices.Name,
		CertificateRequest: request.DER, Version: version, Number: j.number,
	})
	if err != nil {
		return fmt.Errorf("join through %s: %w", j.server, joinError(err))
	}
	if err := config.StoreOverlay(j.dataDir, resp.GetChosenOverlay()); err != nil {
		return err
	}
	grant := auth.Grant{CertPEM: resp.GetCertificate(), AuthorityPEM: resp.GetAuthority(), Servers: resp.GetServers()}
	if err := j.identity.Save(request, grant); err != nil {
		return err
	}
	return j.choices.write(j.dataDir)
}

func (j *join) joined(again bool) Result {
	id := j.identity
	return Result{
		Role: string(id.Member().Role), ID: id.Member().ID, Name: j.choices.Name, ClusterID: id.ClusterID(), Servers: j.choices.Servers(id),
		ExpiresAt: id.Expires(), Again: again,
	}
}

func roleToWire(r types.Role) clusterv1.Role {
	switch r {
	case types.RoleNode:
		return clusterv1.Role_ROLE_NODE
	case types.RoleProxy:
		return clusterv1.Role_ROLE_PROXY
	case types.RoleServer:
		return clusterv1.Role_ROLE_SERVER
	}
	return clusterv1.Role_ROLE_UNSPECIFIED
}
