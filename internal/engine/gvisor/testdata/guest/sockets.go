package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// A scene puts sockets into a state, and returns a function that completes their conversation. Both panic if anything is lost.
type scene func(path) (finish func())

// path is the way from a client to a server.
type path struct {
	from, to         *space
	network, address string
}

var scenes = []struct {
	name  string
	start scene
	// networks are those that the scene supports.
	networks string
}{
	{"idle", idle, "tcp unix"},
	{"busy", busy, "tcp unix"},
	{"full", full, "tcp unix"},
	{"unaccepted", unaccepted, "tcp unix"},
	{"SYN_SENT", synSent, "tcp"},
	{"SYN_RECV", synReceived, "tcp"},
	{"FIN_WAIT1", finWait1, "tcp"},
	{"FIN_WAIT2 and CLOSE_WAIT", halfClosed, "tcp"},
	{"CLOSING", closing, "tcp"},
	{"LAST_ACK", lastAck, "tcp"},
	{"TIME_WAIT", timeWait, "tcp"},
	{"orphan", orphan, "tcp"},
	{"CLOSE", reset, "tcp"},
	{"datagrams", datagrams, "udp unixgram"},
	{"flood", flood, "udp unixgram"},
}

type conversation struct {
	name   string
	finish func()
}

var (
	conversations []conversation
	unixNames     int
)

// sockets runs a step of the walk: build, start SEED, finish SEED or finish all.
func sockets(step, seed string) error {
	n, _ := strconv.ParseUint(seed, 10, 64)
	random := rand.New(rand.NewPCG(n, 0))
	switch step {
	case "build":
		return caught(buildTopology)
	case "start":
		return startScenes(random)
	}
	var handshakes, others, left []conversation
	for _, c := range conversations {
		switch {
		case strings.HasPrefix(c.name, "SYN_"):
			handshakes = append(handshakes, c)
		case seed == "all" || random.IntN(3) > 0:
			others = append(others, c)
		default:
			left = append(left, c)
		}
	}
	conversations = left
	// A delayed handshake leaves a long timeout for retransmissions, so it must not lose segments in the bursts of the others.
	return errors.Join(finishAll(handshakes), finishAll(others), caught(checkTopology))
}

func finishAll(all []conversation) error {
	var running sync.WaitGroup
	errs := make([]error, len(all))
	for i, c := range all {
		running.Go(func() { errs[i] = describe(c.name, caught(c.finish)) })
	}
	running.Wait()
	return errors.Join(errs...)
}

func describe(name string, err error) error {
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// startScenes starts each scene on random paths: two for each of its networks.
func startScenes(random *rand.Rand) error {
	for _, s := range scenes {
		for network := range strings.FieldsSeq(s.networks + " " + s.networks) {
			p := randomPath(random, network)
			name := fmt.Sprintf("%s, %s from %s to %s at %s", s.name, network, p.from.name, p.to.name, p.address)
			if err := caught(func() { conversations = append(conversations, conversation{name, s.start(p)}) }); err != nil {
				return describe(name, err)
			}
		}
	}
	return nil
}

func randomPath(random *rand.Rand, network string) path {
	p := path{from: spaces[random.IntN(len(spaces))], to: spaces[random.IntN(len(spaces))], network: network}
	switch unixNames++; {
	case strings.HasPrefix(network, "unix") && p.from == p.to:
		p.address = fmt.Sprint("@", unixNames)
	case strings.HasPrefix(network, "unix"):
		p.address = fmt.Sprint("/tmp/socket", unixNames)
	case p.from == p.to && random.IntN(2) == 0:
		p.address = "127.0.0.1:0"
	default:
		p.address = p.to.address + ":0"
	}
	return p
}

// duplex is a TCP or Unix connection.
type duplex interface {
	net.Conn
	syscall.Conn
	CloseWrite() error
}

const (
	// patience limits each wait within a scene.
	patience = 50 * time.Second
	// window is the receive buffer of all streams, and backlog is more than it can hold.
	window, backlog = 128 << 10, 512 << 10
)

func control(c syscall.Conn, f func(fd int)) {
	check(must(c.SyscallConn()).Control(func(fd uintptr) { f(int(fd)) }))
}

func setBuffers(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		check(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_RCVBUF, window))
		check(unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_SNDBUF, 2*backlog))
	})
}

func (p path) listen() (l net.Listener) {
	p.to.run(func() {
		l = must((&net.ListenConfig{Control: setBuffers}).Listen(context.Background(), p.network, p.address))
	})
	return l
}

func (p path) dial(to net.Addr) (c duplex) {
	p.from.run(func() {
		c = must((&net.Dialer{Control: setBuffers, Timeout: patience}).Dial(p.network, to.String())).(duplex)
	})
	return c
}

func accept(l net.Listener) duplex {
	check(l.(interface{ SetDeadline(time.Time) error }).SetDeadline(time.Now().Add(patience)))
	c := must(l.Accept()).(duplex)
	control(c, func(fd int) { check(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF, 2*backlog)) })
	return c
}

func (p path) connect() (client, server duplex) {
	l := p.listen()
	defer l.Close()
	client = p.dial(l.Addr())
	return client, accept(l)
}

func until(what string, done func() bool) {
	for start := time.Now(); !done(); time.Sleep(time.Millisecond) {
		if time.Since(start) > patience {
			panic("timed out waiting for " + what)
		}
	}
}

func awaitState(c syscall.Conn, want uint8) {
	until(fmt.Sprint("the TCP state ", want), func() (reached bool) {
		control(c, func(fd int) { reached = must(unix.GetsockoptTCPInfo(fd, unix.SOL_TCP, unix.TCP_INFO)).State == want })
		return reached
	})
}

var content = sync.OnceValue(func() []byte {
	b := make([]byte, 8*backlog)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
})

func say(c net.Conn, size int) { must(c.Write(content()[:size])) }

func receive(c net.Conn, size int) {
	check(c.SetReadDeadline(time.Now().Add(patience)))
	got := make([]byte, size)
	must(io.ReadFull(c, got))
	if !bytes.Equal(got, content()[:size]) {
		panic("the data differs")
	}
}

func receiveAll(c net.Conn, size int) {
	receive(c, size)
	if n, err := c.Read(make([]byte, 1)); err != io.EOF {
		panic(fmt.Sprint("in place of EOF: ", n, err))
	}
}

// receiveLast reads the rest of a stream, and closes it.
func receiveLast(c net.Conn, size int) {
	receiveAll(c, size)
	check(c.Close())
}

// background starts f, and returns a function that waits for it.
func background(f func()) (wait func()) {
	done := make(chan error, 1)
	go func() { done <- caught(f) }()
	return func() { check(<-done) }
}

// converse sends data in both directions, and closes the connection.
func converse(a, b duplex) {
	const severalSegments = 20 << 10
	defer func() { check(errors.Join(a.Close(), b.Close())) }()
	for _, c := range []duplex{a, b} {
		defer background(func() { say(c, severalSegments); check(c.CloseWrite()) })()
		defer background(func() { receiveAll(c, severalSegments) })()
	}
}

func idle(p path) func() {
	client, server := p.connect()
	return func() { converse(client, server) }
}

// busy has data in flight during each save.
func busy(p path) func() {
	client, server := p.connect()
	var last atomic.Bool
	wait := background(func() {
		for ; !last.Load(); time.Sleep(10 * time.Millisecond) {
			say(client, window)
		}
		check(client.CloseWrite())
	})
	read := background(func() {
		for got := make([]byte, window); ; {
			if _, err := io.ReadFull(server, got); err == io.EOF {
				return
			} else if err != nil || !bytes.Equal(got, content()[:len(got)]) {
				panic(fmt.Sprint("the data differs: ", err))
			}
		}
	})
	return func() {
		last.Store(true)
		check(errors.Join(client.SetDeadline(time.Now().Add(patience)), server.SetDeadline(time.Now().Add(patience))))
		wait()
		read()
		check(server.Close())
		receiveLast(client, 0)
	}
}

// full has a writer that waits for the reader.
func full(p path) func() {
	client, server := p.connect()
	wait := background(func() { say(client, len(content())) })
	return func() {
		receive(server, len(content()))
		wait()
		converse(client, server)
	}
}

func unaccepted(p path) func() {
	l := p.listen()
	client := p.dial(l.Addr())
	say(client, 100)
	return func() {
		defer l.Close()
		server := accept(l)
		receive(server, 100)
		converse(client, server)
		converse(p.dial(l.Addr()), accept(l))
	}
}

// synSent connects to a listener whose queue is full.
func synSent(p path) func() {
	l := p.listen()
	control(l.(syscall.Conn), func(fd int) { check(unix.Listen(fd, 0)) })
	first := p.dial(l.Addr())
	control(l.(syscall.Conn), func(fd int) { must(pollOnce(fd, unix.POLLIN)) })
	var second *os.File
	p.from.run(func() {
		fd, to := must(unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)), l.Addr().(*net.TCPAddr).AddrPort()
		_ = unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}) // in progress
		second = os.NewFile(uintptr(fd), "")
	})
	awaitState(second, unix.BPF_TCP_SYN_SENT)
	return func() {
		defer l.Close()
		defer second.Close()
		converse(first, accept(l))
		awaitState(second, unix.BPF_TCP_ESTABLISHED)
		converse(must(net.FileConn(second)).(duplex), accept(l))
	}
}

func pollOnce(fd int, events int16) (int, error) {
	for {
		if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: events}}, int(patience.Milliseconds())); err != unix.EINTR {
			return n, err
		}
	}
}

// synReceived connects to a listener that completes a handshake only at the first data.
func synReceived(p path) func() {
	l := p.listen()
	control(l.(syscall.Conn), func(fd int) { check(unix.SetsockoptInt(fd, unix.SOL_TCP, unix.TCP_DEFER_ACCEPT, 100)) })
	client := p.dial(l.Addr())
	return func() {
		defer l.Close()
		say(client, 100)
		server := accept(l)
		receive(server, 100)
		converse(client, server)
	}
}

// queueFIN closes a stream behind data for which its peer has no space.
func queueFIN(c duplex, state uint8) {
	say(c, backlog)
	check(c.CloseWrite())
	awaitState(c, state)
}

func finWait1(p path) func() {
	client, server := p.connect()
	queueFIN(client, unix.BPF_TCP_FIN_WAIT1)
	return func() { receiveLast(server, backlog); receiveLast(client, 0) }
}

func (p path) halfClose() (client, server duplex) {
	client, server = p.connect()
	check(client.CloseWrite())
	awaitState(client, unix.BPF_TCP_FIN_WAIT2)
	awaitState(server, unix.BPF_TCP_CLOSE_WAIT)
	return client, server
}

func halfClosed(p path) func() {
	client, server := p.halfClose()
	return func() { say(server, backlog); receiveLast(server, 0); receiveLast(client, backlog) }
}

func closing(p path) func() {
	client, server := p.connect()
	queueFIN(client, unix.BPF_TCP_FIN_WAIT1)
	check(server.CloseWrite())
	awaitState(client, unix.BPF_TCP_CLOSING)
	return func() { receiveLast(server, backlog); receiveLast(client, 0) }
}

func lastAck(p path) func() {
	client, server := p.halfClose()
	queueFIN(server, unix.BPF_TCP_LAST_ACK)
	return func() { receiveLast(client, backlog); receiveLast(server, 0) }
}

func timeWait(p path) func() {
	client, server := p.halfClose()
	say(server, 100)
	check(server.Close())
	awaitState(client, unix.BPF_TCP_TIME_WAIT)
	return func() { receiveLast(client, 100) }
}

// orphan closes a socket that still has data to send.
func orphan(p path) func() {
	client, server := p.connect()
	say(client, backlog)
	check(client.Close())
	return func() { receiveLast(server, backlog) }
}

func reset(p path) func() {
	client, server := p.connect()
	check(client.(*net.TCPConn).SetLinger(0))
	check(client.Close())
	awaitState(server, unix.BPF_TCP_CLOSE)
	return func() {
		defer server.Close()
		check(server.SetReadDeadline(time.Now().Add(patience)))
		if _, err := server.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
			panic(fmt.Sprint("in place of a reset: ", err))
		}
	}
}

func (p path) connectDatagrams() (client, server net.Conn) {
	p.to.run(func() { server = must(net.ListenPacket(p.network, p.address)).(net.Conn) })
	p.from.run(func() { client = must(net.Dial(p.network, server.LocalAddr().String())) })
	return client, server
}

// datagrams has one that waits to be read.
func datagrams(p path) func() {
	client, server := p.connectDatagrams()
	say(client, 100)
	control(server.(syscall.Conn), func(fd int) { must(pollOnce(fd, unix.POLLIN)) })
	return func() {
		receive(server, 100)
		say(client, 1200)
		receive(server, 1200)
		check(errors.Join(client.Close(), server.Close()))
	}
}

// flood has datagrams in flight during each save, which may be lost.
func flood(p path) func() {
	client, server := p.connectDatagrams()
	var received atomic.Int64
	go caught(func() {
		for ; ; time.Sleep(5 * time.Millisecond) {
			say(client, 1000)
		}
	})
	go caught(func() {
		for got := make([]byte, 2000); bytes.Equal(got[:must(server.Read(got))], content()[:1000]); {
			received.Add(1)
		}
	})
	return func() {
		const moreThanQueued = 50
		before := received.Load()
		until("more datagrams", func() bool { return received.Load() > before+moreThanQueued })
		check(errors.Join(client.Close(), server.Close()))
	}
}

// dialOutside connects a container to a server outside the guest, and holds the connection.
func dialOutside(address string) {
	spaces[1].run(func() { go hold(must(net.Dial("tcp", address)), "container") })
}
