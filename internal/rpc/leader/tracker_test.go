package leader

import (
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// connectionOf returns the state of a connection to the leader of a term.
func connectionOf(t *testing.T, ca *auth.RotatingCA, term types.Term) tls.ConnectionState {
	t.Helper()
	identity, err := ca.IssueInTerm(types.Member{Role: types.RoleServer, ID: "aaaaaa"}, time.Hour, term)
	if err != nil {
		t.Fatal(err)
	}
	node, err := ca.Issue(types.Member{Role: types.RoleNode, ID: "bbbbbb"}, time.Hour, nil)
	if err != nil {
		t.Fatal(err)
	}
	near, far := net.Pipe()
	defer func() { _, _ = near.Close(), far.Close() }()
	go func() { _, _ = io.Copy(io.Discard, tls.Server(far, identity.ServerTLS())) }()
	conn := tls.Client(near, node.ClientTLS(identity.Member()))
	if err := conn.HandshakeContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	return conn.ConnectionState()
}

func TestTrackerRejectsOlderTerms(t *testing.T) {
	text, err := auth.NewRotatingCA("cluster")
	if err != nil {
		t.Fatal(err)
	}
	ca, err := auth.OpenRotatingCA(text, nil)
	if err != nil {
		t.Fatal(err)
	}
	path, quiet := filepath.Join(t.TempDir(), "term.json"), slog.New(slog.DiscardHandler)
	for i, step := range []struct {
		term     types.Term
		rejected bool
	}{
		{types.Term{}, false},
		{types.Term{Revision: 7}, false},
		{types.Term{Revision: 7}, false},
		{types.Term{Revision: 6}, true},
		{types.Term{}, true},
		{types.Term{Era: 1, Revision: 2}, false},
		{types.Term{Revision: 99}, true},
	} {
		_, err := Open(path, quiet).Identify(connectionOf(t, ca, step.term)) // each step restarts the member
		if errors.Is(err, errdefs.ErrUnavailable) != step.rejected || !step.rejected && err != nil {
			t.Errorf("step %d, term %s: %v; want rejected = %t", i, step.term, err, step.rejected)
		}
	}

	running := Open(path, quiet)
	if err := os.Remove(path); err != nil {
		t.Fatal(err)
	}
	if _, err := running.Identify(connectionOf(t, ca, types.Term{Revision: 1})); err != nil {
		t.Errorf("after the file was deleted: %v", err)
	}
}
