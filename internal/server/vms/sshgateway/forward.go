package sshgateway

import (
	"errors"
	"io"
	"sync"

	"golang.org/x/crypto/ssh"
)

// peer is one SSH connection with its incoming channels and requests.
type peer struct {
	ssh.Conn

	chans <-chan ssh.NewChannel
	reqs  <-chan *ssh.Request
}

// join forwards channels and requests in both directions until either side disconnects.
func join(a, b peer) {
	var all sync.WaitGroup
	defer all.Wait()
	for _, direction := range []struct{ from, to peer }{{a, b}, {b, a}} {
		all.Go(func() {
			for r := range direction.from.reqs {
				forwardRequest(r, direction.to)
			}
			_ = direction.to.Close() // the other side has disconnected
		})
		all.Go(func() {
			for request := range direction.from.chans {
				all.Go(func() { forwardChannel(request, direction.to) })
			}
		})
	}
}

// hostKeys is the request in which a server announces its host keys. It is dropped, because the VM's keys are not the gateway's.
const hostKeys = "hostkeys-00@openssh.com"

func forwardRequest(r *ssh.Request, to ssh.Conn) {
	if r.Type == hostKeys {
		return // needs no reply
	}
	ok, reply, err := to.SendRequest(r.Type, r.WantReply, r.Payload)
	if r.WantReply {
		_ = r.Reply(ok && err == nil, reply) // the peer may have disconnected
	}
}

// forwardChannel opens the same channel on the other connection and joins the two.
func forwardChannel(request ssh.NewChannel, to ssh.Conn) {
	there, theirs, err := to.OpenChannel(request.ChannelType(), request.ExtraData())
	if err != nil {
		reason, text := ssh.ConnectionFailed, err.Error()
		if rejected, ok := errors.AsType[*ssh.OpenChannelError](err); ok {
			reason, text = rejected.Reason, rejected.Message
		}
		_ = request.Reject(reason, text) // the peer may have disconnected
		return
	}
	here, ours, err := request.Accept()
	if err != nil {
		_ = there.Close() // the opener is gone
		return
	}
	j := &channelPair{here: here, there: there}
	var all sync.WaitGroup
	session := request.ChannelType() == "session"
	all.Go(func() { j.forwardInput(ours, !session) })
	all.Go(func() { j.forwardOutput(theirs, session) })
	all.Wait()
}

// channelPair is a forwarded channel. The opener is at here, and the process or port at there.
type channelPair struct {
	here, there ssh.Channel
	// replying is held from a request until its reply is forwarded, so that the exit of a fast process cannot overtake the reply.
	replying sync.Mutex
}

// forwardInput forwards the opener's requests and data. Data waits until the process has started, because a server would drop it.
func (j *channelPair) forwardInput(requests <-chan *ssh.Request, started bool) {
	var data sync.WaitGroup
	start := func() {
		data.Go(func() {
			copyChannel(j.there, j.here)
			_ = j.there.CloseWrite() // may already be closed
		})
	}
	if started {
		start()
	}
	for r := range requests {
		j.replying.Lock()
		forwardChannelRequest(r, j.there)
		j.replying.Unlock()
		if !started && (r.Type == "exec" || r.Type == "shell" || r.Type == "subsystem") {
			started = true
			start()
		}
	}
	data.Wait()
	_ = j.there.Close() // may already be closed
}

// forwardOutput forwards the target's data and requests. A session's EOF waits for its exit status: with ControlMaster, OpenSSH closes
// the channel at EOF, and the SSH library confirms that at once.
func (j *channelPair) forwardOutput(requests <-chan *ssh.Request, session bool) {
	exited := make(chan struct{})
	exit := sync.OnceFunc(func() { close(exited) })
	var data sync.WaitGroup
	data.Go(func() {
		if copyChannel(j.here, j.there); session {
			<-exited
		}
		_ = j.here.CloseWrite() // may already be closed
	})
	for r := range requests {
		j.replying.Lock()
		j.replying.Unlock() //nolint:staticcheck // waits for a pending reply
		if forwardChannelRequest(r, j.here); r.Type == "exit-status" || r.Type == "exit-signal" {
			exit()
		}
	}
	exit()
	data.Wait()
	_ = j.here.Close() // may already be closed
}

// copyChannel copies a channel's data and stderr until EOF.
func copyChannel(to, from ssh.Channel) {
	var errs sync.WaitGroup
	errs.Go(func() { _, _ = io.Copy(to.Stderr(), from.Stderr()) }) // either side may disconnect
	_, _ = io.Copy(to, from)                                       // as above
	errs.Wait()
}

func forwardChannelRequest(r *ssh.Request, to ssh.Channel) {
	ok, err := to.SendRequest(r.Type, r.WantReply, r.Payload)
	if r.WantReply {
		_ = r.Reply(ok && err == nil, nil) // the peer may have disconnected
	}
}
