package guest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// eventStream is the response of Start or Connect.
type eventStream struct {
	header http.Header
	send   func(*process.ProcessEvent) error
}

// stream sends the events of the subscriber that open returns. A further attempt of a call gets the subscriber of the first.
func (s *processService) stream(ctx context.Context, out eventStream, open func(context.Context) (*subscriber, error)) error {
	a := attemptOf(ctx)
	if a == nil {
		sub, err := open(ctx)
		if err != nil {
			return err
		}
		return out.follow(ctx, sub, fromNow)
	}
	err := s.streamAttempt(ctx, a, out, open)
	if connect.CodeOf(err) == connect.CodeCanceled {
		abortAttempt()
	}
	return err
}

func (s *processService) streamAttempt(ctx context.Context, a *attempt, out eventStream, open func(context.Context) (*subscriber, error)) error {
	c, err := s.calls.once(ctx, a.id, func(ctx context.Context) (any, error) { return open(ctx) })
	if err != nil {
		return err
	}
	sub, offset := c.subscriber(), int64(fromNow)
	if sub == nil {
		return callReused(a.id)
	}
	if a.continues {
		if offset, err = parseOffset(rpcHeader(ctx, resume.OffsetHeader)); err != nil {
			return err
		}
	}
	ctx, cancel := withDeadline(ctx, c.deadline)
	defer cancel()
	err = out.follow(ctx, sub, offset)
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		sub.release()
		sub.giveUp()
		return endOfStream(ctx)
	}
	return err
}

// follow sends the events after offset until the process exits or ctx is done. With fromNow, it begins with the start event.
func (out eventStream) follow(ctx context.Context, sub *subscriber, offset int64) error {
	first := keepaliveEvent() // sends the headers
	if offset == fromNow {
		first, offset = startEvent(sub.hub.pid), sub.first
	}
	r, err := sub.attach(offset)
	if err != nil {
		return err
	}
	defer r.close()
	out.header.Set(resume.OffsetHeader, strconv.FormatInt(offset, 10))
	if sub.missed > 0 {
		out.header.Set(resume.DroppedHeader, strconv.FormatInt(sub.missed, 10))
	}
	a, interval := attemptOf(ctx), keepalive(rpcHeader(ctx, keepaliveHeader))
	silence := time.NewTimer(interval)
	defer silence.Stop()
	for e := first; err == nil; e, err = r.await(ctx, silence.C) {
		if a != nil {
			_, _ = a.marks.Write(resume.Mark(r.offset, e.GetEnd() != nil)) // send reports a broken connection
		}
		if err := out.send(e); err != nil {
			return err
		}
		silence.Reset(interval)
	}
	switch {
	case errors.Is(err, io.EOF):
		return nil
	case errors.Is(err, errStalled):
		return connect.NewError(connect.CodeAborted, fmt.Errorf("process %d: %w", sub.hub.pid, err))
	case errors.Is(err, errDetached):
		return connect.NewError(connect.CodeCanceled, err)
	}
	return err
}

// await returns the next event, or a keepalive event after silence.
func (r *reader) await(ctx context.Context, silence <-chan time.Time) (*process.ProcessEvent, error) {
	for ctx.Err() == nil {
		e, wait, err := r.poll()
		if wait == nil {
			return e, err
		}
		select {
		case <-wait:
		case <-silence:
			return keepaliveEvent(), nil
		case <-ctx.Done():
		}
	}
	return nil, endOfStream(ctx)
}

func startEvent(pid int) *process.ProcessEvent {
	return &process.ProcessEvent{Event: &process.ProcessEvent_Start{Start: &process.ProcessEvent_StartEvent{Pid: uint32(pid)}}} //nolint:gosec // A pid is positive.
}

func keepaliveEvent() *process.ProcessEvent {
	return &process.ProcessEvent{Event: &process.ProcessEvent_Keepalive{Keepalive: &process.ProcessEvent_KeepAlive{}}}
}
