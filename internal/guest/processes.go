package guest

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/pty"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

const (
	// retention is how long clients can still get the exit and the recent output of a process.
	retention = 5 * time.Minute
	// endedOutput limits the recent output of all exited processes together, in bytes.
	endedOutput = 1 << 20
	// unconfirmedOutput is the same for output that has been sent completely, but may not have arrived.
	unconfirmedOutput = 8 << 20
	// maxRetained limits the number of retained exits.
	maxRetained = 1024
)

// processes tracks the running and the recently exited processes.
type processes struct {
	reaper   *reaper
	log      *slog.Logger
	commands commandLog

	mu    sync.Mutex
	live  map[*proc]struct{}
	ended []*proc // oldest first; pruned on lookup and insertion
}

func newProcesses(r *reaper, log *slog.Logger) *processes {
	return &processes{reaper: r, log: log, live: map[*proc]struct{}{}}
}

// start runs c and subscribes to all of its output. If ctx has a deadline, the process is killed then. Canceling ctx has no effect.
func (t *processes) start(ctx context.Context, c *command) (*subscriber, error) {
	p, err := spawn(t.reaper, c)
	if err != nil {
		return nil, err
	}
	p.hub = &hub{pid: p.pid}
	sub := p.hub.subscribe(0, attemptOf(ctx) != nil)
	deadline, limited := ctx.Deadline()
	if p.logged = t.commands.begin(c.config, deadline, sub); limited {
		p.timeout = time.AfterFunc(time.Until(deadline), func() { p.expire(t.reaper) })
	}
	t.mu.Lock()
	t.live[p] = struct{}{}
	t.mu.Unlock()
	t.log.LogAttrs(ctx, slog.LevelInfo, "process started", slog.Int("pid", p.pid), slog.String("cmd", c.config.GetCmd()),
		slog.String("args", strings.Join(c.config.GetArgs(), " ")), slog.String("user", c.account.name), slog.String("cwd", c.dir))
	go p.pump(t.finished)
	return sub, nil
}

// finished moves a process from live to ended.
func (t *processes) finished(p *proc) {
	p.endedAt = time.Now()
	t.commands.end(p)
	t.mu.Lock()
	delete(t.live, p)
	t.prune(p.endedAt)
	t.ended = append(t.ended, &proc{pid: p.pid, tag: p.tag, hub: p.hub, endedAt: p.endedAt}) // without its arguments and variables
	var newer outputSize
	for _, ended := range slices.Backward(t.ended) {
		ended.hub.retainAfter(&newer)
	}
	t.mu.Unlock()
	end := p.endEvent().GetEnd()
	t.log.LogAttrs(context.Background(), slog.LevelInfo, "process ended", slog.Int("pid", p.pid), slog.String("cmd", p.config.GetCmd()),
		slog.Int("exit_code", int(end.GetExitCode())), slog.String("status", end.GetStatus()))
}

// prune drops exits that are too old or too many. The caller holds mu.
func (t *processes) prune(now time.Time) {
	n := max(0, len(t.ended)-maxRetained+1)
	for n < len(t.ended) && now.Sub(t.ended[n].endedAt) > retention {
		n++
	}
	for _, p := range t.ended[:n] {
		p.hub.retainAfter(&outputSize{recent: endedOutput, total: unconfirmedOutput})
	}
	t.ended = slices.Delete(t.ended, 0, n)
}

// clearEnded drops every retained exit, and the output so far of the running processes.
func (t *processes) clearEnded() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ended = nil
	for p := range t.live {
		p.hub.reset()
	}
}

// find returns the selected running process, or nil. With wantEnded it also searches the retained exits.
func (t *processes) find(sel *process.ProcessSelector, wantEnded bool) *proc {
	matches := func(p *proc) bool {
		if tag, ok := sel.GetSelector().(*process.ProcessSelector_Tag); ok {
			return p.tag != nil && *p.tag == tag.Tag
		}
		return p.pid == int(sel.GetPid())
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.live {
		if matches(p) {
			return p
		}
	}
	if !wantEnded {
		return nil
	}
	t.prune(time.Now())
	for _, p := range slices.Backward(t.ended) {
		if matches(p) {
			return p
		}
	}
	return nil
}

// list returns the running processes, sorted by PID.
func (t *processes) list() []*proc {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Keys(t.live), func(a, b *proc) int { return cmp.Compare(a.pid, b.pid) })
}

// killAll kills all processes and their sessions before the agent exits.
func (t *processes) killAll() {
	var killing sync.WaitGroup
	for _, p := range t.list() {
		killing.Go(func() { _ = p.kill(t.reaper) }) // best effort
	}
	killing.Wait()
}

// signal sends sig to a process and its group. For SIGKILL it also waits for the exit, up to killTimeout.
func (t *processes) signal(p *proc, sig syscall.Signal) error {
	if sig == syscall.SIGKILL {
		return p.kill(t.reaper)
	}
	if sig == syscall.SIGHUP && p.tty != nil {
		pty.HangUp(p.tty, p.pid, p.exited)
		return nil
	}
	_, err := t.reaper.signal(p.pid, sig)
	return err
}
