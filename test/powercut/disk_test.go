package powercut_test

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
)

// The parts of the NBD protocol that QEMU needs: https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md.
const (
	nbdOldstyle, nbdReply                      = 0x00420281861253, 0x67446698
	nbdHasFlags, nbdSendFlush                  = 1, 4
	nbdRead, nbdWrite, nbdDisconnect, nbdFlush = 0, 1, 2, 3

	blockBytes = 4096
)

type nbdRequest struct {
	Magic          uint32
	Flags, Command uint16
	Cookie         uint64
	Offset         int64
	Length         uint32
}

var errPowerCut = errors.New("the power was cut")

// volatileDisk is an NBD server with a write cache that a power cut erases. It is safe for concurrent use.
type volatileDisk struct {
	file *os.File
	// off is closed at the cut.
	off chan struct{}

	mu sync.Mutex
	// flushed has the durable content of each block that was written since the last flush, by offset.
	flushed map[int64][]byte
	// requests counts writes and flushes. The one with the number cutAt fails, like all later requests.
	requests, cutAt int
	isOff           bool
}

func newVolatileDisk(f *os.File) *volatileDisk {
	return &volatileDisk{file: f, off: make(chan struct{}), flushed: map[int64][]byte{}}
}

func (d *volatileDisk) count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.requests
}

// cutAfter cuts the power after n more writes and flushes, or now for 0.
func (d *volatileDisk) cutAfter(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cutAt = d.requests + n + 1; n == 0 {
		d.cutLocked()
	}
}

func (d *volatileDisk) cutLocked() {
	if !d.isOff {
		d.isOff = true
		close(d.off)
	}
}

// lose reverts each unflushed block with a probability, and returns how many it has reverted.
func (d *volatileDisk) lose(random *rand.Rand, probability float64) (lost int, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, at := range slices.Sorted(maps.Keys(d.flushed)) {
		if random.Float64() < probability {
			lost++
			if _, err := d.file.WriteAt(d.flushed[at], at); err != nil {
				return lost, err
			}
		}
	}
	return lost, nil
}

// serve handles one client's requests in order, until it disconnects or the power is cut.
func (d *volatileDisk) serve(c net.Conn) error {
	info, err := d.file.Stat()
	if err != nil {
		return err
	}
	hello := binary.BigEndian.AppendUint64([]byte("NBDMAGIC"), nbdOldstyle)
	hello = binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(hello, uint64(info.Size())), nbdHasFlags|nbdSendFlush)
	_, err = c.Write(append(hello, make([]byte, 124)...))
	for r := bufio.NewReader(c); err == nil; {
		var req nbdRequest
		if err := binary.Read(r, binary.BigEndian, &req); err != nil || req.Command == nbdDisconnect {
			return err
		}
		reply := binary.BigEndian.AppendUint64(append(binary.BigEndian.AppendUint32(nil, nbdReply), 0, 0, 0, 0), req.Cookie)
		data := make([]byte, req.Length)
		if req.Command == nbdWrite {
			_, err = io.ReadFull(r, data)
		}
		if err == nil {
			err = d.execute(&req, data)
		}
		if req.Command == nbdRead {
			reply = append(reply, data...)
		}
		if err == nil {
			_, err = c.Write(reply)
		}
	}
	return err
}

func (d *volatileDisk) execute(req *nbdRequest, data []byte) (err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if req.Command != nbdRead {
		if d.requests++; d.requests == d.cutAt {
			d.cutLocked()
		}
	}
	switch {
	case d.isOff:
		return errPowerCut
	case req.Command == nbdRead:
		_, err = d.file.ReadAt(data, req.Offset)
	case req.Command == nbdFlush:
		clear(d.flushed)
	case req.Command == nbdWrite:
		for at := req.Offset - req.Offset%blockBytes; at < req.Offset+int64(len(data)) && err == nil; at += blockBytes {
			if d.flushed[at] == nil {
				d.flushed[at] = make([]byte, blockBytes)
				_, err = d.file.ReadAt(d.flushed[at], at)
			}
		}
		if err == nil {
			_, err = d.file.WriteAt(data, req.Offset)
		}
	default:
		err = fmt.Errorf("unexpected NBD command %d", req.Command)
	}
	return err
}

func (d *volatileDisk) wasCut() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.isOff
}
