package bases

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/lib/closefds"
	"github.com/cloister-dev/cloister/internal/lib/confine"
	"github.com/cloister-dev/cloister/internal/lib/hoststat"
	"github.com/cloister-dev/cloister/internal/lib/sparse"
)

const (
	// copierName is the name of the unprivileged process that fills a new base. No sentry ever has a base open for writing.
	copierName = "cloister-bases"
	copyBytes  = 256 << 10
	// flushBytes is how much is written before writeback is started.
	flushBytes = 8 << 20
)

// copyJob is the copier's standard input.
type copyJob struct {
	Extents  []Extent `json:"extents"`
	MaxBytes int64    `json:"max_bytes"`
}

// copyResult is its standard output.
type copyResult struct {
	Extents []Extent   `json:"extents"`
	Errno   unix.Errno `json:"errno"`
	Err     string     `json:"err"`
}

// copier is the process. It starts while the sentry saves, and then waits for its job.
type copier struct {
	cmd *exec.Cmd
	in  io.WriteCloser
	out bytes.Buffer
}

func startCopier(ctx context.Context, program string, out *os.File, sources []*os.File) (c *copier, err error) {
	c = &copier{cmd: exec.CommandContext(ctx, program)}
	c.cmd.Args, c.cmd.Env = []string{copierName, strconv.Itoa(len(sources))}, []string{hoststat.LimitProcs(hoststat.HelperProcs)}
	c.cmd.ExtraFiles, c.cmd.Stdout = append([]*os.File{out}, sources...), &c.out
	c.cmd.SysProcAttr = &unix.SysProcAttr{Setsid: true}
	if os.Geteuid() == 0 { // a copier that confines itself fails without them
		c.cmd.SysProcAttr.Cloneflags = confine.Namespaces | unix.CLONE_NEWNET
	}
	if c.in, err = c.cmd.StdinPipe(); err == nil {
		err = c.cmd.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", copierName, err)
	}
	return c, nil
}

func (c *copier) run(job copyJob) ([]Extent, error) {
	var result copyResult
	if err := errors.Join(json.NewEncoder(c.in).Encode(job), c.cmd.Wait(), json.Unmarshal(c.out.Bytes(), &result)); err != nil {
		return nil, fmt.Errorf("run %s: %w", copierName, err)
	}
	switch {
	case result.Errno != 0:
		return nil, fmt.Errorf("write memory: %w", result.Errno)
	case result.Err != "":
		return nil, fmt.Errorf("write memory: %s", result.Err)
	}
	return result.Extents, nil
}

func (c *copier) stop() {
	_, _ = c.cmd.Process.Kill(), c.cmd.Wait() // both fail after run
}

// Maybe runs the copier and exits, if this process was started as one.
func Maybe(dropPrivileges func() error) {
	if os.Args[0] != copierName || len(os.Args) != 2 {
		return
	}
	var job copyJob
	w := &pageWriter{out: os.NewFile(closefds.First, "base"), buf: make([]byte, copyBytes)}
	sources, err := strconv.Atoi(os.Args[1])
	for i := range sources {
		w.sources = append(w.sources, os.NewFile(uintptr(closefds.First+1+i), "memory"))
	}
	if err = errors.Join(err, closefds.UpTo(closefds.First+sources), dropPrivileges(), json.NewDecoder(os.Stdin).Decode(&job)); err == nil {
		err = w.run(job)
	}
	result := copyResult{Extents: w.extents}
	if err != nil && !errors.As(err, &result.Errno) {
		result.Err = err.Error()
	}
	_ = json.NewEncoder(os.Stdout).Encode(result) // the parent detects a missing result
	unix.Exit(0)
}

// pageWriter copies nonzero pages to the same offsets in a base.
type pageWriter struct {
	out     *os.File
	sources []*os.File
	buf     []byte
	zeros   [pageBytes]byte
	extents []Extent
	// left is how much more may be written. unflushed is how much was written since writeback was last started.
	left, unflushed int64
}

// run stops early once there are more than MaxExtents.
func (w *pageWriter) run(job copyJob) error {
	w.left = job.MaxBytes
	// XFS allocates ahead of a growing file, and would retain those blocks in its holes.
	if err := w.out.Truncate(sizeFor(job.Extents)); err != nil {
		return err
	}
	for _, e := range job.Extents {
		if err := w.copy(w.sources[e.Base], e.Span); err != nil {
			return err
		}
	}
	return w.out.Truncate(sizeFor(w.extents))
}

// sizeFor returns the size of a base with sorted extents.
func sizeFor(extents []Extent) int64 {
	if len(extents) == 0 {
		return pageBytes // an empty file cannot be mapped
	}
	return extents[len(extents)-1].End
}

// copy does not use SEEK_HOLE, which would scan all following pages for each span.
func (w *pageWriter) copy(from *os.File, s Span) error {
	for at := s.Start; at < s.End && len(w.extents) <= MaxExtents; {
		data, err := sparse.NextData(from, at)
		if err != nil || data >= s.End {
			return err
		}
		at = max(at, data&^(pageBytes-1))
		buf := w.buf[:min(s.End-at, copyBytes)]
		if _, err := from.ReadAt(buf, at); err != nil {
			return err
		}
		if err := w.writeNonzero(buf, at); err != nil {
			return err
		}
		at += int64(len(buf))
	}
	return nil
}

func (w *pageWriter) writeNonzero(buf []byte, at int64) error {
	for i := 0; i < len(buf); i += pageBytes {
		first := i
		for i < len(buf) && !bytes.Equal(buf[i:i+pageBytes], w.zeros[:]) {
			i += pageBytes
		}
		if i > first {
			if err := w.write(buf[first:i], at+int64(first)); err != nil {
				return err
			}
		}
	}
	return nil
}

func (w *pageWriter) write(pages []byte, at int64) error {
	s := Span{at, at + int64(len(pages))}
	if w.left -= s.Bytes(); w.left < 0 {
		return errors.New("the sentry reported more memory than the guest may have")
	}
	if _, err := w.out.WriteAt(pages, at); err != nil {
		return err
	}
	if n := len(w.extents) - 1; n >= 0 && w.extents[n].End == s.Start {
		w.extents[n].End = s.End
	} else {
		w.extents = append(w.extents, Extent{Span: s})
	}
	if w.unflushed += s.Bytes(); w.unflushed >= flushBytes {
		w.unflushed = 0
		_ = unix.SyncFileRange(int(w.out.Fd()), 0, 0, unix.SYNC_FILE_RANGE_WRITE) // this only shortens the final flush
	}
	return nil
}
