package membership

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1/clusterv1connect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

var (
	_ clusterv1connect.JoinServiceHandler   = (*Manager)(nil)
	_ clusterv1connect.MemberServiceHandler = (*Manager)(nil)
)

// Authority is the cluster's CA. It signs certificates, and creates and parses join tokens.
type Authority interface {
	signer
	rotatable
	MintToken() (text string, err error)
	ReadToken(text string) (id, hash string, err error)
	// ReadPast identifies the owner of a certificate that expired at most grace ago. request must use the same key.
	ReadPast(certPEM, request []byte, grace time.Duration, now time.Time) (types.PastCertificate, error)
}

// signer issues member certificates. CertPEM returns the CA bundle that members trust.
type signer interface {
	Sign(request []byte, m types.Member, life time.Duration) (chain []byte, expires time.Time, err error)
	CertPEM() []byte
	ClusterID() string
}

// Gate is the cluster port that members connect to. Servers returns the HOST:PORT of each server. Drop closes a member's connections.
type Gate interface {
	Open(ctx context.Context) error
	Servers() []string
	Connected(m types.Member) bool
	Drop(m types.Member)
	// Renew replaces the server's certificate for future handshakes. Own returns its subject and expiry.
	Renew() error
	Own() (m types.Member, expires time.Time)
}

// nodeRemover removes nodes and their records from the cluster.
type nodeRemover interface {
	GetNode(ctx context.Context, idOrName string) (cluster.Node, error)
	ExpelNode(ctx context.Context, idOrName string) error
	// LeaveNode handles a node's own request to leave. TakeOut sends nothing to the node if away is set.
	LeaveNode(ctx context.Context, id types.NodeID, force bool) error
	Evict(ctx context.Context, n cluster.Node, force, away bool) error
}

// admission has the dependencies and state for admitting members. Without them, the cluster is a single host.
type admission struct {
	authority Authority
	members   *store.Store
	gate      Gate
	nodes     nodeRemover
	ttl       time.Duration
	grace     time.Duration
	// leavers passes leaving members to Run, which closes their connections after leaverGrace.
	leavers  chan types.Member
	renewals renewals
	launched
}

// maxLeavers limits the leavers queue. If it is full, connections are closed immediately.
const maxLeavers = 64

func newAdmission(cfg *Config) *admission {
	j := &admission{
		authority: cfg.Authority, members: cfg.Store, gate: cfg.Gate, ttl: cfg.CertificateTTL, grace: cfg.CertificateGrace,
		leavers: make(chan types.Member, maxLeavers), renewals: renewals{forced: make(map[types.Member]bool), trust: make(map[types.Member]string)},
	}
	j.ttl = cmp.Or(j.ttl, types.DefaultCertificateTTL)
	j.grace = cmp.Or(j.grace, types.DefaultCertificateGrace)
	return j
}

// enabled reports whether hosts can join.
func (j *admission) enabled() bool {
	return j.authority != nil && j.members != nil && j.gate != nil
}

// check returns ErrUnsupported if joining is disabled.
func (j *admission) check() error {
	if !j.enabled() {
		return errdefs.Unsupportedf("this server has no cluster port, so other hosts cannot join it")
	}
	return nil
}

// roleOfWire maps protocol roles to domain roles.
//
//nolint:gochecknoglobals // a table, never written
var roleOfWire = map[clusterv1.Role]types.Role{
	clusterv1.Role_ROLE_NODE: types.RoleNode, clusterv1.Role_ROLE_PROXY: types.RoleProxy, clusterv1.Role_ROLE_SERVER: types.RoleServer,
}

// Join admits a host that presents a valid join token, and issues its certificate.
func (ms *Manager) Join(ctx context.Context, req *clusterv1.JoinRequest) (*clusterv1.JoinResponse, error) {
	resp, err := ms.join(ctx, req)
	if err != nil {
		ms.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "join refused", slog.String("id", fmt.Sprintf("%.40s", req.GetId())),
			slog.String("name", fmt.Sprintf("%.80s", req.GetName())), cluster.ErrAttr(err))
		return nil, err
	}
	return resp, nil
}

func (ms *Manager) join(ctx context.Context, req *clusterv1.JoinRequest) (*clusterv1.JoinResponse, error) {
	ask, err := ms.readJoin(req)
	if err != nil {
		return nil, err
	}
	if err := cluster.CheckNewHost(ask.Member.Version); err != nil {
		return nil, err
	}
	m := ask.Member.Member()
	chain, cert, err := ms.admission.sign(req.GetCertificateRequest(), m)
	if err != nil {
		return nil, err
	}
	now := time.Now().UTC()
	ask.Member.KeyFingerprint, ask.Member.Certificates, ask.Member.JoinedAt = cert.key, []store.Certificate{cert.record()}, now
	ask.Member.Projects = ms.inherited(ask.Member.Name)
	if err := ms.claimName(ctx, ask, now); err != nil {
		return nil, err
	}
	if ask.Member.LaunchID != 0 {
		ms.admission.admitMu.Lock()
		defer ms.admission.admitMu.Unlock()
		if err := ms.admission.checkLaunchID(ctx, &ask.Member); err != nil {
			return nil, err
		}
	}
	kept, err := ms.admission.members.Admit(ctx, ask, now)
	if err != nil {
		return nil, err
	}
	if kept.JoinedAt.Equal(now) {
		ms.cluster.Log.LogAttrs(ctx, slog.LevelInfo, "member joined", slog.String("member", m.String()), slog.String("name", kept.Name),
			slog.String("token_id", ask.TokenID), slog.String("version", kept.Version))
		ms.cluster.Emit(ctx, memberEvent("member_joined", kept, fmt.Sprintf("%s %s joined", kept.Role, kept.Name), map[string]string{
			"token_id": ask.TokenID, "version": kept.Version,
		}))
	}
	return &clusterv1.JoinResponse{
		Certificate: chain, Authority: ms.admission.authority.CertPEM(), ClusterId: ms.admission.authority.ClusterID(),
		Servers: ms.admission.gate.Servers(), ExpiresAt: timestamppb.New(cert.expires), ChosenOverlay: ms.chosenOverlay,
	}, nil
}

// maxVersion limits the length of a member's version string, in bytes.
const maxVersion = 64

// readJoin validates a join request without reading the store.
func (ms *Manager) readJoin(req *clusterv1.JoinRequest) (store.Admission, error) {
	if err := ms.admission.check(); err != nil {
		return store.Admission{}, err
	}
	role, ok := roleOfWire[req.GetRole()]
	if !ok {
		return store.Admission{}, errdefs.Invalidf("role %d: must be node or proxy", req.GetRole())
	}
	if role == types.RoleServer {
		return store.Admission{}, errdefs.Unsupportedf("this host's version cannot join as a server: upgrade it, or join as a node or as a proxy")
	}
	m := types.Member{Role: role, ID: req.GetId()}
	if err := types.CheckMember(m); err != nil {
		return store.Admission{}, err
	}
	if len(req.GetVersion()) > maxVersion {
		return store.Admission{}, errdefs.Invalidf("version of %d bytes: the limit is %d", len(req.GetVersion()), maxVersion)
	}
	id, hash, err := ms.admission.authority.ReadToken(req.GetToken())
	if err != nil {
		return store.Admission{}, err
	}
	name := req.GetName()
	name = cmp.Or(name, m.ID)
	return store.Admission{
		TokenID: id, TokenHash: hash, Member: store.Member{Role: role, ID: m.ID, Name: name, Version: req.GetVersion(), LaunchID: req.GetNumber()},
	}, nil
}

// claimName checks the token, and then rejects a node whose name is taken, or whose ID belongs to a node that never joined, such as the
// embedded one. If the token allows replacement, it removes a down node of the same name instead.
func (ms *Manager) claimName(ctx context.Context, ask store.Admission, now time.Time) error {
	m, name := ask.Member.Member(), ask.Member.Name
	token, err := ms.admission.members.CheckToken(ctx, ask, now)
	if err != nil || m.Role != types.RoleNode {
		return err
	}
	for _, n := range ms.cluster.Nodes.List(now) {
		if n.Name != name || string(n.ID) == m.ID {
			continue
		}
		if err := ms.cluster.AwaitNode(ctx, n.ID); err != nil {
			return err
		}
		if !token.Replace || !ms.cluster.Nodes.IsDown(n.ID) {
			return ms.nameTaken(n)
		}
		if err := ms.admission.nodes.Evict(ctx, n, false, true); err != nil {
			return fmt.Errorf("replace node %s: %w", n.Name, err)
		}
	}
	if !ms.cluster.Nodes.Has(types.NodeID(m.ID)) {
		return nil
	}
	_, err = ms.admission.members.Member(ctx, m)
	if errors.Is(err, errdefs.ErrNotFound) {
		return errdefs.Conflictf("node %s already exists and did not join with a token; join with an empty data directory to get a new ID", m.ID)
	}
	return err
}

// nameTaken returns the error for a name that node n uses. If n is down, it explains how to replace it.
func (ms *Manager) nameTaken(n cluster.Node) error {
	if !ms.cluster.Nodes.IsDown(n.ID) {
		return errdefs.Conflictf("the name %q is already used by node %s, which is %s; choose another with --node-name", n.Name, n.ID, n.State)
	}
	return errdefs.Conflictf("the name %q is used by node %s, which has been down since %s; choose another with --node-name or, to replace that node, run "+
		"`cloister node rm %s` on the server first; a token from `cloister token create --replace` does that automatically",
		n.Name, n.ID, n.StateAt.UTC().Format(time.DateTime), n.Name)
}

// issuedCertificate describes an issued certificate.
type issuedCertificate struct {
	// key is the hex SHA-256 of the public key. serial is the serial number in hex.
	key     string
	serial  string
	expires time.Time
	// authority is the version of the CA bundle that is sent with it.
	authority string
}

func (s issuedCertificate) record() store.Certificate {
	return store.Certificate{Serial: s.serial, ExpiresAt: s.expires, Authority: s.authority}
}

func (j *admission) sign(request []byte, m types.Member) (chain []byte, made issuedCertificate, err error) {
	authority := j.authority.Version() // read first, so that a concurrent rotation causes another renewal
	chain, expires, err := j.authority.Sign(request, m, j.ttl)
	if err != nil {
		return nil, issuedCertificate{}, err
	}
	block, _ := pem.Decode(chain)
	if block == nil {
		return nil, issuedCertificate{}, fmt.Errorf("sign certificate of %s: the chain is empty", m)
	}
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, issuedCertificate{}, fmt.Errorf("sign certificate of %s: %w", m, err)
	}
	sum := sha256.Sum256(leaf.RawSubjectPublicKeyInfo)
	return chain, issuedCertificate{key: hex.EncodeToString(sum[:]), serial: leaf.SerialNumber.Text(16), expires: expires.UTC(), authority: authority}, nil
}

func memberEvent(kind string, m store.Member, message string, fields map[string]string) cluster.Event {
	e := cluster.Event{Type: kind, Message: message, Fields: map[string]string{"member": m.Member().String(), "name": m.Name}}
	for k, v := range fields {
		if v != "" {
			e.Fields[k] = v
		}
	}
	if m.Role == types.RoleNode {
		e.NodeID = types.NodeID(m.ID)
	}
	return e
}
