package kernel

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"sync"
	"syscall"
	"time"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
)

// driverSpec describes one of our drivers.
//
// For each line on descriptor 3, a driver applies the file env and runs the file cell. env has entries NAME=VALUE, or NAME to unset a
// variable, each followed by a zero byte. The driver writes each Output as a line of JSON to descriptor 4. It reports finished after its
// start and after each cell.
type driverSpec struct {
	argv    []string
	trigger string // the text of the line
}

type driver struct {
	*process
	trigger  string
	requests *os.File
	streams  [2]*stream

	env, cell inputFile
}

func (s driverSpec) start(ctx context.Context, p *process) (protocol, error) {
	const stdout, stderr, requests, events = 0, 1, 2, 3
	var ours, theirs []*os.File
	defer func() { closefds.All(theirs) }()
	for i := range events + 1 {
		r, w, err := os.Pipe()
		if err != nil {
			closefds.All(ours)
			return nil, err
		}
		if i == requests {
			r, w = w, r
		}
		ours, theirs = append(ours, r), append(theirs, w)
	}
	d := &driver{process: p, trigger: s.trigger, requests: ours[requests]}
	for name, input := range map[string]*inputFile{"env": &d.env, "cell": &d.cell} {
		f, err := os.Create(p.path(name)) // the directory is private
		if err != nil {
			closefds.All(ours)
			return nil, err
		}
		input.File, ours = f, append(ours, f)
	}
	for i, name := range []string{"stdout", "stderr"} {
		pipe, _ := ours[i].SyscallConn() // fails only for a nil file
		d.streams[i] = &stream{name: name, pipe: pipe, emit: p.emit}
		go d.streams[i].follow()
	}
	p.drain = func() {
		for _, s := range d.streams {
			s.drain()
		}
	}
	if err := p.start(expand(s.argv, "{dir}", p.dir), theirs[stdout], theirs[stderr], theirs[requests:]...); err != nil {
		closefds.All(ours)
		return nil, err
	}
	go func() {
		<-p.exited
		closefds.All(ours)
	}()
	ready := make(chan struct{})
	go d.readEvents(ours[events], ready)
	select {
	case <-ready:
		return d, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-p.exited:
		return nil, p.Err()
	}
}

func (d *driver) readEvents(from io.Reader, ready chan struct{}) {
	for r := bufio.NewReader(from); ; {
		out, err := readEvent(r)
		if err != nil {
			d.disconnected(errors.New("the kernel closed its connection"))
			return
		}
		d.drain() // what the cell printed comes first
		if ready == nil {
			d.emit(out)
		} else if out.Type == finished {
			close(ready)
			ready = nil
		}
	}
}

// readEvent returns the next non-empty line as an output, or a notice in its place.
func readEvent(r *bufio.Reader) (out Output, err error) {
	var line, part []byte
	for more := true; more || len(line) == 0; {
		if part, more, err = r.ReadLine(); err != nil {
			return out, err
		}
		if len(line) <= MaxOutput {
			line = append(line, part...)
		}
	}
	if len(line) > MaxOutput {
		return tooLarge(), nil
	}
	if err := json.Unmarshal(line, &out); err != nil {
		out = Notice("An output that is not valid JSON was dropped: %v", err)
	}
	return out, nil
}

func (d *driver) submit(code string, env changes) error {
	var entries []byte
	for name, value := range env {
		if value != nil {
			name += "=" + *value
		}
		entries = append(append(entries, name...), 0)
	}
	if err := errors.Join(d.env.replace(entries), d.cell.replace([]byte(code))); err != nil {
		return err
	}
	_, err := d.requests.WriteString(d.trigger + "\n")
	return err
}

// inputFile is a file that a driver reads for each cell. It stays open, because system calls are slow in a sandbox.
type inputFile struct {
	*os.File
	size int
}

func (f *inputFile) replace(text []byte) error {
	_, err := f.WriteAt(text, 0)
	if err == nil && len(text) < f.size {
		err = f.Truncate(int64(len(text)))
	}
	f.size = len(text) // after an error, the kernel is killed
	return err
}

// pipeBytes is the capacity of a pipe.
const pipeBytes = 64 << 10

// stream forwards a standard stream of a driver.
type stream struct {
	name string
	pipe syscall.RawConn
	emit func(Output)

	mu      sync.Mutex // keeps reads and their outputs in order
	buf     [pipeBytes + utf8.UTFMax]byte
	partial int // bytes of an incomplete character at the start of buf
}

// follow forwards output until the pipe is closed.
func (s *stream) follow() {
	_ = s.pipe.Read(func(fd uintptr) bool {
		for {
			if err := s.read(fd); err != nil {
				return !errors.Is(err, syscall.EAGAIN)
			}
			time.Sleep(time.Millisecond) //nolint:forbidigo // Waking up for each line would slow down a loop that prints.
		}
	})
}

// drain forwards what has been written so far.
func (s *stream) drain() { _ = s.pipe.Control(func(fd uintptr) { _ = s.read(fd) }) }

func (s *stream) read(fd uintptr) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, err := syscall.Read(int(fd), s.buf[s.partial:])
	if err != nil {
		return err
	}
	if n == 0 {
		return io.EOF
	}
	text := s.buf[:s.partial+n]
	end := len(text)
	for i := end - 1; i >= 0 && i > len(text)-utf8.UTFMax; i-- {
		if !utf8.FullRune(text[i:]) {
			end = i
		}
	}
	if end > 0 {
		s.emit(Output{Type: Stream, Name: s.name, Text: string(text[:end])})
	}
	s.partial = copy(s.buf[:], text[end:])
	return nil
}
