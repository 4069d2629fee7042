package membership_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/polltest"
	"github.com/cloister-dev/cloister/internal/lib/seedtest"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
	nodev1 "github.com/cloister-dev/cloister/internal/rpc/gen/node/v1"
	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/membership"
	"github.com/cloister-dev/cloister/internal/server/servertest"
)

// joinCluster is a cluster that hosts can join, with a real CA.
type joinCluster struct {
	*servertest.Cluster
	authority *auth.RotatingCA
	gate      *gate
}

func newJoinCluster(t *testing.T) *joinCluster {
	t.Helper()
	authority := servertest.NewAuthority(t)
	c := &joinCluster{authority: authority, gate: &gate{}}
	c.Cluster = servertest.NewCluster(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = authority, c.gate
	})
	return c
}

func (c *joinCluster) token(t *testing.T, req membership.TokenRequest) string {
	t.Helper()
	made, err := c.Membership.CreateToken(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return made.Text
}

// joiningHost is a host that is about to join.
type joiningHost struct {
	identity *auth.Identity
	role     clusterv1.Role
	name     string
}

func newJoiningHost(t *testing.T, id, name string) *joiningHost {
	t.Helper()
	i, err := auth.NewIdentity("", types.Member{Role: types.RoleNode, ID: id})
	if err != nil {
		t.Fatal(err)
	}
	return &joiningHost{identity: i, role: clusterv1.Role_ROLE_NODE, name: name}
}

func (n *joiningHost) request(t *testing.T, token string) (*clusterv1.JoinRequest, auth.Request) {
	t.Helper()
	r, err := n.identity.NewRequest()
	if err != nil {
		t.Fatal(err)
	}
	return &clusterv1.JoinRequest{
		Token: token, Role: n.role, Id: n.identity.Member().ID, Name: n.name, CertificateRequest: r.DER, Version: "v1",
	}, r
}

// join admits n and sets its identity.
func (c *joinCluster) join(t *testing.T, n *joiningHost, token string) error {
	t.Helper()
	req, r := n.request(t, token)
	resp, err := c.Membership.Join(t.Context(), req)
	if err != nil {
		return err
	}
	return n.identity.Save(r, auth.Grant{CertPEM: resp.GetCertificate(), AuthorityPEM: resp.GetAuthority(), Servers: resp.GetServers()})
}

func (c *joinCluster) events(t *testing.T, kind string) []cluster.Event {
	t.Helper()
	all, err := c.Server.Cluster.Events(t.Context(), cluster.EventQuery{Type: kind})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestJoin(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	token := c.token(t, membership.TokenRequest{})
	if c.gate.opened != 1 {
		t.Error("the port is not open after the first token")
	}
	lost, _ := n.request(t, token)
	if _, err := c.Membership.Join(t.Context(), lost); err != nil {
		t.Fatal(err)
	}
	if err := c.join(t, n, token); err != nil { // a retry after a lost response
		t.Fatal(err)
	}
	if n.identity.ClusterID() != "cluster" || !cmp.Equal(n.identity.Servers(), []string{"192.0.2.1:3003"}) {
		t.Errorf("identity in %s, servers %v", n.identity.ClusterID(), n.identity.Servers())
	}
	if left := time.Until(n.identity.Expires()); left > 24*time.Hour || left < 23*time.Hour {
		t.Errorf("the certificate is valid for %s, want 24h", left)
	}
	members, err := c.Membership.ListMembers(t.Context())
	if err != nil || len(members) != 1 || members[0].Name != "second" || members[0].Version != "v1" || len(members[0].KeyFingerprint) != 64 {
		t.Errorf("%+v, %v", members, err)
	}
	events := c.events(t, "member_joined")
	if len(events) != 1 || events[0].NodeID != "bbbbbb" || events[0].Message != "node second joined" || events[0].Fields["member"] != "node/bbbbbb" {
		t.Errorf("%+v", events)
	}
	if c.Records.Denied(n.identity.Member(), n.identity.Serial()) {
		t.Error("the member is denied")
	}
}

func TestJoinRejectsInvalidRequests(t *testing.T) {
	seedtest.IDs(t)
	c := newJoinCluster(t)
	zero := 0
	node, proxy := c.token(t, membership.TokenRequest{Uses: &zero}), c.token(t, membership.TokenRequest{Role: types.RoleProxy})
	if err := c.join(t, newJoiningHost(t, "bbbbbb", "second"), node); err != nil {
		t.Fatal(err)
	}
	foreign, err := auth.NewMemberCA("cluster")
	if err != nil {
		t.Fatal(err)
	}
	foreignToken, err := foreign.MintToken()
	if err != nil {
		t.Fatal(err)
	}
	unknown, err := c.authority.MintToken()
	if err != nil {
		t.Fatal(err)
	}
	tests := map[string]struct {
		change func(*clusterv1.JoinRequest)
		kind   error
		want   string
	}{
		"no token":                {func(r *clusterv1.JoinRequest) { r.Token = "" }, errdefs.ErrInvalid, "join token is empty"},
		"cut token":               {func(r *clusterv1.JoinRequest) { r.Token = node[:90] }, errdefs.ErrInvalid, "check that it was copied completely"},
		"another cluster's token": {func(r *clusterv1.JoinRequest) { r.Token = foreignToken }, errdefs.ErrDenied, "belongs to another cluster"},
		"unknown":                 {func(r *clusterv1.JoinRequest) { r.Token = unknown }, errdefs.ErrDenied, "does not exist"},
		"wrong secret":            {func(r *clusterv1.JoinRequest) { r.Token = node[:len(node)-12] + "000000000000" }, errdefs.ErrDenied, "secret is wrong"},
		"proxy's token":           {func(r *clusterv1.JoinRequest) { r.Token = proxy }, errdefs.ErrDenied, "is for a proxy"},
		"server":                  {func(r *clusterv1.JoinRequest) { r.Role = clusterv1.Role_ROLE_SERVER }, errdefs.ErrUnsupported, "cannot join as a server"},
		"no role":                 {func(r *clusterv1.JoinRequest) { r.Role = 0 }, errdefs.ErrInvalid, "must be node or proxy"},
		"odd id":                  {func(r *clusterv1.JoinRequest) { r.Id = "../../" }, errdefs.ErrInvalid, "6 characters"},
		"odd name":                {func(r *clusterv1.JoinRequest) { r.Name = "a b" }, errdefs.ErrInvalid, `name "a b"`},
		"name of a member":        {func(r *clusterv1.JoinRequest) { r.Name = "second" }, errdefs.ErrConflict, "choose another with --node-name"},
		"name of own node":        {func(r *clusterv1.JoinRequest) { r.Name = "node-aaaaaa" }, errdefs.ErrConflict, "choose another with --node-name"},
		"id of a member":          {func(r *clusterv1.JoinRequest) { r.Id, r.Name = "bbbbbb", "second" }, errdefs.ErrConflict, "with a different key"},
		"long version":            {func(r *clusterv1.JoinRequest) { r.Version = strings.Repeat("v", 65) }, errdefs.ErrInvalid, "version of 65"},
		"no key":                  {func(r *clusterv1.JoinRequest) { r.CertificateRequest = nil }, errdefs.ErrInvalid, "certificate request"},
		"id of the own node":      {func(r *clusterv1.JoinRequest) { r.Id = "aaaaaa" }, errdefs.ErrConflict, "node aaaaaa already exists"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			req, _ := newJoiningHost(t, "cccccc", "third").request(t, node)
			tt.change(req)
			_, err := c.Membership.Join(t.Context(), req)
			if !errors.Is(err, tt.kind) || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %v with %q", err, tt.kind, tt.want)
			}
		})
	}
	if members, err := c.Membership.ListMembers(t.Context()); err != nil || len(members) != 1 {
		t.Errorf("%+v, %v", members, err)
	}
}

// The name defaults to the ID.
func TestJoinWithoutName(t *testing.T) {
	c := newJoinCluster(t)
	if err := c.join(t, newJoiningHost(t, "bbbbbb", ""), c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	if all, err := c.Membership.ListMembers(t.Context()); err != nil || all[0].Name != "bbbbbb" {
		t.Errorf("%+v, %v", all, err)
	}
}

func TestJoinUnsupportedWithoutMemberStore(t *testing.T) {
	c := servertest.NewCluster(t, nil)
	_, err := c.Membership.Join(t.Context(), &clusterv1.JoinRequest{})
	_, tokenErr := c.Membership.CreateToken(t.Context(), membership.TokenRequest{})
	_, renewErr := c.Membership.Renew(t.Context(), &clusterv1.RenewRequest{})
	for _, err := range []error{err, tokenErr, renewErr, c.Membership.RevokeToken(t.Context(), "x")} {
		if !errors.Is(err, errdefs.ErrUnsupported) {
			t.Errorf("%v, want ErrUnsupported", err)
		}
	}
	tokens, err := c.Membership.ListTokens(t.Context())
	members, err2 := c.Membership.ListMembers(t.Context())
	if err := errors.Join(err, err2); err != nil || len(tokens)+len(members) != 0 {
		t.Errorf("%v, %v, %v", tokens, members, err)
	}
}

func TestRenew(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	ctx, before := membership.WithMember(t.Context(), n.identity.Member()), n.identity.Serial()
	renew := func() error {
		r, err := n.identity.NewRequest()
		if err != nil {
			t.Fatal(err)
		}
		resp, err := c.Membership.Renew(ctx, &clusterv1.RenewRequest{CertificateRequest: r.DER})
		if err != nil {
			return err
		}
		return n.identity.Save(r, auth.Grant{CertPEM: resp.GetCertificate(), AuthorityPEM: resp.GetAuthority(), Servers: resp.GetServers()})
	}
	if err := renew(); err != nil || n.identity.Serial() == before {
		t.Fatalf("renew: %v", err)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	other, err := x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{}, key)
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		ctx  context.Context //nolint:containedctx // identifies the caller
		der  []byte
		kind error
	}{
		"nobody":   {t.Context(), other, errdefs.ErrDenied},
		"stranger": {membership.WithMember(t.Context(), types.Member{Role: types.RoleProxy, ID: "bbbbbb"}), other, errdefs.ErrDenied},
		"junk":     {ctx, []byte("junk"), errdefs.ErrInvalid},
	} {
		if _, err := c.Membership.Renew(tt.ctx, &clusterv1.RenewRequest{CertificateRequest: tt.der}); !errors.Is(err, tt.kind) {
			t.Errorf("%s: %v, want %v", name, err, tt.kind)
		}
	}
	if _, err := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{}); err != nil {
		t.Fatal(err)
	}
	if err := renew(); !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "no longer a member of the cluster") {
		t.Errorf("renew after leaving: %v", err)
	}
}

func TestLeave(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	running, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Run(running) }()
	defer func() {
		stop()
		if err := <-done; err != nil {
			t.Error(err)
		}
	}()
	who := n.identity.Member()
	ctx := membership.WithMember(t.Context(), who)
	node := servertest.NewNode("bbbbbb")
	c.Join(t, node)
	c.Agents.Set("aaaaaa", nil) // so that sandboxes are scheduled on the new node
	servertest.MustCreate(t, c.Cluster, servertest.MinuteRequest())
	if _, err := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{}); !errors.Is(err, errdefs.ErrConflict) || !strings.Contains(err.Error(), "sandbox") {
		t.Fatalf("leave with a sandbox: %v, want a conflict", err)
	}
	if c.Records.Denied(who, n.identity.Serial()) {
		t.Error("the member is denied after a rejected leave")
	}
	if _, err := c.Membership.Leave(ctx, &clusterv1.LeaveRequest{Force: true}); err != nil {
		t.Fatal(err)
	}
	if !c.Records.Denied(who, n.identity.Serial()) {
		t.Error("not denied after it left")
	}
	if events := c.events(t, "member_left"); len(events) != 1 || events[0].Message != "node second left" {
		t.Errorf("%+v", events)
	}
	if _, err := c.Nodes.Register(ctx, &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: "bbbbbb"}); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("register after leaving: %v, want ErrDenied", err)
	}
	if _, err := c.Nodes.GetNode(t.Context(), "bbbbbb"); !errors.Is(err, errdefs.ErrNotFound) {
		t.Errorf("get the node after it left: %v, want ErrNotFound", err)
	}
	polltest.Until(t, "its connections to close", func() bool {
		c.gate.mu.Lock()
		defer c.gate.mu.Unlock()
		return slices.Contains(c.gate.dropped, who)
	})
	// Another host can use its name.
	if err := c.join(t, newJoiningHost(t, "cccccc", "second"), c.token(t, membership.TokenRequest{})); err != nil {
		t.Error(err)
	}
}

// A node can act only as itself.
func TestNodeCannotImpersonateAnother(t *testing.T) {
	c := newJoinCluster(t)
	for _, m := range []types.Member{{Role: types.RoleNode, ID: "bbbbbb"}, {Role: types.RoleProxy, ID: "aaaaaa"}} {
		ctx := membership.WithMember(t.Context(), m)
		_, err := c.Nodes.Register(ctx, &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: "aaaaaa"})
		_, err2 := c.Nodes.Report(ctx, &nodev1.ReportRequest{NodeId: "aaaaaa", Epoch: 1})
		if !errors.Is(err, errdefs.ErrDenied) || !errors.Is(err2, errdefs.ErrDenied) {
			t.Errorf("%s as node aaaaaa: %v, %v", m, err, err2)
		}
	}
	ctx := membership.WithMember(t.Context(), types.Member{Role: types.RoleNode, ID: "bbbbbb"})
	if _, err := c.Nodes.Register(ctx, &nodev1.RegisterRequest{Level: int32(types.CurrentLevel), NodeId: "bbbbbb"}); err != nil {
		t.Error(err)
	}
}

// TestReadmit checks that a member with an expired certificate can reconnect, unless it was removed or the certificate is from an earlier
// membership.
func TestReadmit(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	cfg := func(grace time.Duration) func(*server.Config) {
		return func(cfg *server.Config) {
			cfg.Authority, cfg.Gate = c.authority, c.gate
			cfg.CertificateTTL, cfg.CertificateGrace = time.Second, grace
		}
	}
	c.Restart(t, cfg(time.Hour))
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	polltest.Until(t, "its certificate to expire", func() bool { return time.Now().After(n.identity.Expires()) })
	readmit := func() error {
		cert, r, err := n.identity.ReadmitRequest()
		if err != nil {
			t.Fatal(err)
		}
		resp, err := c.Membership.Readmit(t.Context(), &clusterv1.ReadmitRequest{Certificate: cert, CertificateRequest: r.DER})
		if err != nil {
			return err
		}
		return n.identity.Save(r, auth.Grant{CertPEM: resp.GetCertificate(), AuthorityPEM: resp.GetAuthority(), Servers: resp.GetServers()})
	}
	before := n.identity.Serial()
	if err := readmit(); err != nil || n.identity.Serial() == before || !time.Now().Before(n.identity.Expires()) {
		t.Fatalf("readmit: %v, until %s", err, n.identity.Expires())
	}
	polltest.Until(t, "the second ends", func() bool { return time.Now().After(n.identity.Expires()) })
	c.Restart(t, cfg(-1))
	if err := readmit(); !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "new token") {
		t.Errorf("readmit after the grace period: %v", err)
	}
	c.Restart(t, cfg(time.Hour))
	if _, err := c.Membership.Leave(membership.WithMember(t.Context(), n.identity.Member()), &clusterv1.LeaveRequest{}); err != nil {
		t.Fatal(err)
	}
	if err := readmit(); !errors.Is(err, errdefs.ErrDenied) || !strings.Contains(err.Error(), "no longer a member of the cluster") {
		t.Errorf("readmit after removal: %v", err)
	}
	if err := c.Records.PruneMembers(t.Context(), time.Now()); err != nil {
		t.Fatal(err)
	}
	if err := readmit(); !errors.Is(err, errdefs.ErrDenied) {
		t.Errorf("readmit after removal and pruning: %v", err)
	}
}

// TestReadmitAfterRestore readmits a host without a record, whose certificate expired while the server was being restored.
func TestReadmitAfterRestore(t *testing.T) {
	c, n := newJoinCluster(t), newJoiningHost(t, "bbbbbb", "second")
	if err := c.join(t, n, c.token(t, membership.TokenRequest{})); err != nil {
		t.Fatal(err)
	}
	joinedAt, restored := time.Now(), newJoinCluster(t)
	restored.Restart(t, func(cfg *server.Config) {
		cfg.Authority, cfg.Gate = c.authority, restored.gate
	})
	for _, tt := range []struct {
		name     string
		pending  bool
		backupAt time.Time
		want     error
	}{
		{"restore finished", false, joinedAt.Add(-time.Hour), errdefs.ErrDenied},
		{"removed before the backup", true, joinedAt.Add(time.Hour), errdefs.ErrDenied},
		{"unknown backup time", true, time.Time{}, errdefs.ErrDenied},
		{"joined after the backup", true, joinedAt.Add(-time.Hour), nil},
	} {
		restored.Server.Cluster.Restoring.Store(tt.pending)
		restored.Server.Cluster.BackupCreatedAt = tt.backupAt
		cert, r, err := n.identity.ReadmitRequest()
		if err != nil {
			t.Fatal(err)
		}
		if _, err := restored.Membership.Readmit(t.Context(), &clusterv1.ReadmitRequest{Certificate: cert, CertificateRequest: r.DER}); !errors.Is(err, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, err, tt.want)
		}
	}
}

// A server issues the certificates of its own node and proxy, and removing the server would leave their records behind.
func TestMembersOfServersAreNotAdopted(t *testing.T) {
	c := newJoinCluster(t)
	c.Records.PutJSON(t, "servers/server", `{"id":"server","node":"bbbbbb"}`)
	c.Server.Cluster.Restoring.Store(true)
	for _, m := range []types.Member{{Role: types.RoleProxy, ID: "server"}, {Role: types.RoleNode, ID: "bbbbbb"}, {Role: types.RoleNode, ID: "cccccc"}} {
		if err := c.Membership.AdoptCaller(membership.WithMember(t.Context(), m), "", ""); err != nil {
			t.Fatal(err)
		}
	}
	if all, err := c.Membership.ListMembers(t.Context()); err != nil || len(all) != 1 || all[0].ID != "cccccc" {
		t.Errorf("members %+v, %v; want only the node that belongs to no server", all, err)
	}
}
