package daemon

import (
	"log/slog"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server/servertest"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// TestSmokeSandboxIsLocal checks that the test sandbox runs on the local node, even if only another node has the template.
func TestSmokeSandboxIsLocal(t *testing.T) {
	c, own := servertest.NewCluster(t, nil), servertest.NewNode("bbbbbb")
	own.SetImages()
	c.Join(t, own)
	s, err := c.Sandboxes.Create(t.Context(), testSandboxRequest("base", own.ID))
	if err != nil || s.NodeID != own.ID {
		t.Errorf("node %q, %v; want %s", s.NodeID, err, own.ID)
	}
}

// TestShared checks that a server is shared only once it has members.
func TestShared(t *testing.T) {
	st, err := store.Open(t.Context(), store.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := st.Close(); err != nil {
			t.Error(err)
		}
	}()
	d := bootstrap{&roles{}, &serverRole{store: st}}
	if d.isShared(t.Context()) {
		t.Error("isShared = true for a server without members")
	}
	now := time.Now()
	if err := st.CreateToken(t.Context(), store.Token{ID: "t", Role: types.RoleNode, Hash: "h", Uses: 1, CreatedAt: now, ExpiresAt: now.Add(time.Hour)}); err != nil {
		t.Fatal(err)
	}
	_, err = st.Admit(t.Context(), store.Admission{TokenID: "t", TokenHash: "h", Member: store.Member{
		Role: types.RoleNode, ID: "aaaaaa", Name: "one", KeyFingerprint: "k", JoinedAt: now, Certificates: []store.Certificate{{Serial: "s", ExpiresAt: now.Add(time.Hour)}},
	}}, now)
	if err != nil || !d.isShared(t.Context()) {
		t.Errorf("isShared = false for a server with a member: %v", err)
	}
}

// TestMultiHostPorts checks that a new host is tested for the ports of both a server and a node.
func TestMultiHostPorts(t *testing.T) {
	cfg := config.Default()
	cfg.DataDir = t.TempDir()
	if got := multiHostPorts(cfg); len(got) != 2 || got[0].Addr != cfg.ClusterAddr || got[1].Addr != cfg.NodeAddr {
		t.Errorf("%+v", got)
	}
	cfg.ServerOnly = true
	if got := multiHostPorts(cfg); len(got) != 1 || got[0].Setting != "cluster-addr" {
		t.Errorf("ports of a server-only host: %+v", got)
	}
}
