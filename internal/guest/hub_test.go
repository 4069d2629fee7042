package guest

import (
	"bytes"
	"context"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

const floodBytes = 2 * resume.Window

// flood publishes n bytes and an end event in the background.
func flood(h *hub, n int) {
	go func() {
		for range n / outputChunk {
			h.publish(kindStdout, make([]byte, outputChunk))
		}
		h.close((&proc{}).endEvent())
	}()
}

func published(h *hub) int64 {
	synctest.Wait()
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.log.end
}

// drain reads and acknowledges a subscriber's events.
func drain(ctx context.Context, s *subscriber) (*result, error) {
	r := &result{}
	return r, eventStream{http.Header{}, func(e *process.ProcessEvent) error {
		r.add(e)
		s.acknowledge(fromNow)
		return nil
	}}.follow(ctx, s, fromNow)
}

// A subscriber may stall for any time, unless another one waits for output.
func TestStalledSubscriber(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &hub{}
		stalled := h.subscribe(0, false)
		flood(h, floodBytes)
		if <-time.After(10 * time.Minute); published(h) != subscriberQueue {
			t.Errorf("%d bytes were published to a subscriber that never reads", published(h))
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if r, err := drain(ctx, h.subscribe(fromNow, false)); err != nil || r.end == nil || r.stdout.Len() != floodBytes-subscriberQueue {
			t.Errorf("the second subscriber received %d bytes and %v: %v", r.stdout.Len(), r.end, err)
		}
		_, err := drain(ctx, stalled)
		wantCode(t, err, connect.CodeAborted, "stopped reading")
	})
}

func TestStalledSubscriberDoesNotDelayTheExit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, began := &hub{}, time.Now()
		h.subscribe(0, false)
		flood(h, subscriberQueue)
		if r, err := drain(t.Context(), h.subscribe(0, false)); err != nil || r.end == nil || time.Since(began) > 0 {
			t.Errorf("the other subscriber got %v after %s: %v", r.end, time.Since(began), err)
		}
	})
}

// The process waits for a disconnected subscriber. One that returns too late is told of the gap.
func TestDisconnectedSubscriber(t *testing.T) {
	for _, away := range []time.Duration{resume.Timeout - time.Second, resume.Timeout + time.Second} {
		synctest.Test(t, func(t *testing.T) {
			h := &hub{}
			s := h.subscribe(0, true)
			first, err := s.attach(0)
			must(t, err)
			first.close()
			if flood(h, floodBytes); published(h) != resume.Window {
				t.Errorf("%d bytes were published", published(h))
			}
			<-time.After(away)
			if r, err := drain(t.Context(), s); away > resume.Timeout {
				wantCode(t, err, connect.CodeDataLoss, strconv.Itoa(floodBytes-recentOutput)+" bytes")
			} else if err != nil || r.stdout.Len() != floodBytes {
				t.Errorf("received %d bytes: %v", r.stdout.Len(), err)
			}
		})
	}
}

func TestOutputLogMatchesItsInput(t *testing.T) {
	random := rand.New(rand.NewPCG(3, 4))
	var l outputLog
	var all []byte // the parity of each byte is its kind
	for i := range 2000 {
		value := byte(2*i + random.IntN(2))
		data := bytes.Repeat([]byte{value}, 1+random.IntN(1<<random.IntN(16)))
		l.append(outputKind(value%2), data)
		all = append(all, data...)
		l.dropBefore(l.end - recentOutput)
		offset := l.end - 1 - random.Int64N(min(l.end, recentOutput))
		kind, got := l.at(offset)
		if !bytes.HasPrefix(all[offset:], got) || slices.ContainsFunc(got, func(b byte) bool { return outputKind(b%2) != kind }) || len(got) == 0 {
			t.Fatalf("step %d: wrong output at %d", i, offset)
		}
	}
	if l.end-l.start > recentOutput+outputChunk {
		t.Errorf("%d bytes are retained", l.end-l.start)
	}
}

func (a *agent) readFrom(t *testing.T, pid uint32, offset string) (r result, dropped int) {
	t.Helper()
	ctx, call := connect.NewClientContext(t.Context())
	call.RequestHeader().Set(resume.OffsetHeader, offset)
	stream, err := a.proc.Connect(ctx, &process.ConnectRequest{Process: byPID(pid)})
	must(t, err)
	defer func() { _ = stream.Close() }()
	for stream.Receive() {
		r.add(stream.Msg().GetEvent())
	}
	must(t, stream.Err())
	dropped, _ = strconv.Atoi(stream.ResponseHeader().Get(resume.DroppedHeader))
	return r, dropped
}

func TestConnectFromAnOffset(t *testing.T) {
	a := newAgent(t)
	short := a.start(t.Context(), t, bash("echo abcdef; exit 4")).wait()
	if r, dropped := a.readFrom(t, short.pid, "2"); r.stdout.String() != "cdef\n" || r.end.GetExitCode() != 4 || dropped != 0 {
		t.Errorf("got %q, %v, with %d bytes dropped", r.stdout.String(), r.end, dropped)
	}
	for range endedOutput / recentOutput {
		long := a.start(t.Context(), t, bash("seq 100000")).wait()
		if r, dropped := a.readFrom(t, long.pid, "0"); dropped == 0 || r.stdout.Len() < recentOutput || r.stdout.String() != long.stdout.String()[dropped:] {
			t.Errorf("got %d bytes, with %d dropped", r.stdout.Len(), dropped)
		}
	}
	if r, dropped := a.readFrom(t, short.pid, "0"); r.stdout.Len() != 0 || r.end.GetExitCode() != 4 || dropped != 7 {
		t.Errorf("after newer output: got %q, %v, with %d bytes dropped", r.stdout.String(), r.end, dropped)
	}
}

func TestUnconfirmedOutputDoesNotExpireOlderOutput(t *testing.T) {
	older, newer := &hub{}, &hub{}
	older.log.append(0, []byte("hello"))
	newer.subscribe(0, true)
	for range 2 * endedOutput / outputChunk {
		newer.log.append(0, make([]byte, outputChunk))
	}
	table := newProcesses(nil, slog.New(slog.DiscardHandler))
	for _, h := range []*hub{older, newer, {}} {
		table.finished(&proc{hub: h})
	}
	if older.log.start != 0 {
		t.Error("the output was dropped after one newer command")
	}
}

func TestCloneHasNoEarlierOutput(t *testing.T) {
	a := newAgent(t)
	a.initialize(t, `{"sandboxId":"source"}`)
	s := a.start(t.Context(), t, bash("echo secret; until [ -e go ]; do sleep 0.01; done; echo later"))
	s.until(func() bool { return strings.Contains(s.stdout.String(), "secret") })
	a.initialize(t, `{"sandboxId":"clone"}`)
	a.run(t, "touch go")
	if r, _ := a.readFrom(t, s.pid, "0"); r.stdout.String() != "later\n" {
		t.Errorf("the clone has %q", r.stdout.String())
	}
}

// A call that has been forgotten must not pass for one that never arrived.
func TestCallsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var table calls
		table.reset()
		_, _ = table.once(t.Context(), "stream", func(context.Context) (any, error) { return (&hub{}).subscribe(0, true), nil })
		sent := map[string]time.Time{}
		for i := range 3 * maxRetained {
			sent[strconv.Itoa(i)] = <-time.After(time.Millisecond)
			_, _ = table.once(t.Context(), strconv.Itoa(i), func(context.Context) (any, error) { return i, nil })
		}
		for id, at := range sent {
			if table.find(id) == nil && table.remembers(at) {
				t.Fatalf("call %s could run twice", id)
			}
		}
		if len(table.byID) > maxRetained || table.find("stream") == nil || !table.remembers(time.Now()) {
			t.Errorf("%d calls; the open stream is %v", len(table.byID), table.find("stream"))
		}
	})
}
