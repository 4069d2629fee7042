package gvisor

import (
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

// walker is a guest whose sockets are the scenes of testdata/guest/sockets.go.
type walker struct {
	t    *testing.T
	p    testEnv
	e    *Engine
	spec engine.Spec
	wire wire
	// link is the number of its wire, and links the highest one so far.
	link, links int
}

func newWalker(t *testing.T, p testEnv) *walker {
	t.Helper()
	k := &walker{t: t, p: p, e: p.open(t)}
	k.spec, k.wire = p.servingIn(t, k.e, 0)
	k.do("sockets build")
	return k
}

func (k *walker) do(command string) {
	k.t.Helper()
	if got, err := k.wire.try(k.t, command); got != "<nil>" {
		k.t.Fatalf("%s: %s, %v; the sentry's trace: %s", command, got, err, readPanicLog(k.e.bundle(k.spec.ID), maxLoggedTrace))
	}
}

func (k *walker) stop() {
	k.t.Helper()
	if err := k.e.Stop(testContext(k.t), k.spec.ID); err != nil {
		k.t.Fatal(err)
	}
}

func (k *walker) save(hold bool) string {
	k.t.Helper()
	dir, _ := k.p.save(k.t, k.e, k.spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: hold})
	return dir
}

// restore continues with a new guest, at a new address.
func (k *walker) restore(dir string) {
	k.t.Helper()
	k.links++
	k.link = k.links
	k.spec, k.wire = k.p.startRestored(k.t, k.e, k.spec, dir, k.link)
}

// pause restores the guest at the same address.
func (k *walker) pause() {
	k.spec.Checkpoint = k.save(true)
	k.stop()
	k.wire.renew(k.t, k.link)
	if err := k.e.Start(testContext(k.t), k.spec); err != nil {
		k.t.Fatal(err)
	}
}

// fork checks the source too.
func (k *walker) fork() {
	dir := k.save(false)
	k.do("sockets finish all")
	k.stop()
	k.restore(dir)
}

// snapshot checks a guest from the snapshot, and continues with the source.
func (k *walker) snapshot() {
	other := *k
	other.restore(k.save(false))
	other.do("sockets finish all")
	other.stop()
	k.links = other.links
}

func (k *walker) move() {
	k.links++
	to, wire := k.spec, newWireAt(k.t, k.links)
	r, w := io.Pipe()
	to.ID, to.NetNS, to.Checkpoint, to.Stream = types.NewSandboxID("testno"), wire.path, "", r
	ctx, saved := testContext(k.t), make(chan error)
	go func() {
		_, err := k.e.Save(ctx, k.spec.ID, engine.SaveSpec{Kind: engine.SaveMemory, Hold: true, Stream: w})
		saved <- errors.Join(err, w.CloseWithError(err))
	}()
	if err := errors.Join(k.e.Start(ctx, to), r.Close(), <-saved); err != nil {
		k.t.Fatal(err)
	}
	k.stop()
	to.Stream = nil
	k.spec, k.wire, k.link = to, wire, k.links
}

// TestConnectionsSurviveSaves takes sockets in every state, on random paths between four networks, through each kind of save in a random
// order. A third of them stay open for the next save.
func TestConnectionsSurviveSaves(t *testing.T) {
	random := seeded(t)
	k := newWalker(t, newTestEnv(t))
	saves := []func(){k.pause, k.fork, k.snapshot, k.move}
	for range *times {
		for _, i := range random.Perm(len(saves)) {
			k.do(fmt.Sprint("sockets start ", random.Uint64()))
			saves[i]()
			k.do(fmt.Sprint("sockets finish ", random.Uint64()))
		}
	}
	k.do("sockets finish all")
}

// TestRestoreClosesOutboundConnections checks that a container does not wait for a peer that cannot reach it any more.
func TestRestoreClosesOutboundConnections(t *testing.T) {
	k := newWalker(t, newTestEnv(t))
	l, err := net.Listen("tcp", strings.TrimSuffix(hostSide(0), "/30")+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	k.do("dial-inside " + l.Addr().String())
	await(t, "the container holds the connection", func() bool { return k.wire.ask(t, "held container") == "open" })
	source := k.wire
	k.restore(k.save(false))
	await(t, "the connection ends", func() bool { return strings.HasPrefix(k.wire.ask(t, "held container"), "ended: ") })
	if got := source.ask(t, "held container"); got != "open" {
		t.Errorf("in the saved guest: %s, want open", got)
	}
}
