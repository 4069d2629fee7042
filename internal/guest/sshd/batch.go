package sshd

import (
	"bufio"
	"io"
	"net"
	"runtime"
	"sync"
)

// batchBytes is how much is read or written with one system call.
const batchBytes = 256 << 10

// batchedConn reads and writes many SSH packets with one system call, because those are expensive in a sandbox. It uses no timer: a batch
// is whatever was written before the sending goroutine got to run.
type batchedConn struct {
	net.Conn

	r *bufio.Reader

	mu      sync.Mutex
	changed sync.Cond
	queued  []byte
	err     error
}

func newBatchedConn(c net.Conn) *batchedConn {
	b := &batchedConn{Conn: c, r: bufio.NewReaderSize(c, batchBytes)}
	b.changed.L = &b.mu
	return b
}

func (b *batchedConn) Read(p []byte) (int, error) { return b.r.Read(p) }

// Write queues p. It blocks while a full batch is waiting.
func (b *batchedConn) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.queued) >= batchBytes && b.err == nil {
		b.changed.Wait()
	}
	if b.err != nil {
		return 0, b.err
	}
	b.queued = append(b.queued, p...)
	b.changed.Broadcast()
	return len(p), nil
}

// Close discards the queue. It is the client that ends an SSH connection, once it has received everything.
func (b *batchedConn) Close() error {
	b.mu.Lock()
	b.err = net.ErrClosed
	b.changed.Broadcast()
	b.mu.Unlock()
	return b.Conn.Close()
}

// send writes batches until the connection is closed or fails.
func (b *batchedConn) send() {
	for batch := b.next(nil); batch != nil; batch = b.next(batch[:0]) {
		if _, err := b.Conn.Write(batch); err != nil {
			_ = b.Close()
		}
	}
}

// next waits for a batch and exchanges it for an empty buffer. It returns nil after Close.
func (b *batchedConn) next(empty []byte) (batch []byte) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.queued) == 0 && b.err == nil {
		b.changed.Wait()
	}
	b.mu.Unlock()
	runtime.Gosched() // lets the other runnable goroutines add their packets
	b.mu.Lock()
	if b.err != nil {
		return nil
	}
	batch, b.queued = b.queued, empty
	b.changed.Broadcast()
	return batch
}

// batchedRandom saves the system call for each packet's random padding.
type batchedRandom struct {
	mu sync.Mutex
	r  *bufio.Reader
}

func (b *batchedRandom) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return io.ReadFull(b.r, p)
}
