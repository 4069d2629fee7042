package transfer

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/checkpoint"
)

// smallDisk has 3 bytes free, and no checkpoints.
type smallDisk struct{ *checkpoint.Store }

func (smallDisk) CheckSpace(_ string, bytes int64) error {
	if bytes > 3 {
		return syscall.ENOSPC
	}
	return nil
}

type tcpPeers struct{}

func (tcpPeers) DialPeer(ctx context.Context, _ types.NodeID, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

func TestConcurrentGuestsShareDiskSpace(t *testing.T) {
	source := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _ = writeHead(w, GuestInfo{DiskBytes: 2}) }))
	defer source.Close()
	target := New(Config{Checkpoints: smallDisk{&checkpoint.Store{}}, Peers: tcpPeers{}})
	box, from := &checkpoint.Manifest{SandboxID: "s", Resources: types.Resources{DiskBytes: 9}}, []Peer{{Address: source.Listener.Addr().String()}}
	for range 2 {
		first, err := target.Guest(t.Context(), box, 1, from)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := target.Guest(t.Context(), box, 1, from); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("second guest: %v, want ENOSPC", err)
		}
		first.Close()
	}
}
