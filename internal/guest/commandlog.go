package guest

import (
	"crypto/rand"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

const (
	// deadlineMargin is how much earlier than the agent a client can reach a command's timeout, and kill the sandbox.
	deadlineMargin = time.Second
	// noSpaceText is how programs report ENOSPC. The node's samples miss a disk that is full only briefly.
	noSpaceText = "o space left on device"
)

// commandLog records the commands that clients start, for the sandbox's record.
type commandLog struct {
	mu sync.Mutex
	// boot is drawn with the first command, so that guests from one checkpoint have different ones.
	boot    string
	ended   activity.CommandCounts
	running map[*loggedCommand]struct{}
	latest  []*loggedCommand
}

// loggedCommand is guarded by commandLog.mu.
type loggedCommand struct {
	activity.Command

	deadline time.Time // zero if there is none
	// stream is that of the client that has started it.
	stream *subscriber
}

func (l *commandLog) begin(config *process.ProcessConfig, deadline time.Time, stream *subscriber) *loggedCommand {
	c := &loggedCommand{activity.Command{StartedAt: time.Now(), Running: true, Text: commandText(config)}, deadline, stream}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.boot == "" {
		l.boot, l.running = rand.Text(), map[*loggedCommand]struct{}{}
	}
	if len(l.latest) == activity.MaxCommands {
		if l.latest[0].stream.abandoned() {
			l.ended.Disconnected++
		}
		l.latest = slices.Delete(l.latest, 0, 1)
	}
	l.running[c], l.latest = struct{}{}, append(l.latest, c)
	return c
}

// commandText returns the script of a shell's -c, which is how the SDKs run every command, or else the command line.
func commandText(config *process.ProcessConfig) string {
	args := config.GetArgs()
	if n := len(args); n >= 2 && args[n-2] == "-c" && strings.HasSuffix(path.Base(config.GetCmd()), "sh") {
		return activity.Clip(args[n-1], activity.MaxText)
	}
	return activity.Clip(config.GetCmd()+" "+strings.Join(args, " "), activity.MaxText)
}

// end records the exit of a process.
func (l *commandLog) end(p *proc) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := p.logged
	if _, ok := l.running[c]; !ok { // it was inherited from another sandbox
		return
	}
	delete(l.running, c)
	c.Running, c.Duration, c.TimedOut, c.ExitCode = false, time.Since(c.StartedAt), p.expired.Load(), p.status.ExitStatus()
	if p.status.Signaled() {
		c.ExitCode = 128 + int(p.status.Signal())
	}
	if l.ended.Count(&c.Command); p.noSpace.Load() {
		l.ended.NoSpace++
	}
}

// uploadFailed records an upload for which the disk had no space.
func (l *commandLog) uploadFailed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended.NoSpace++
}

func (l *commandLog) reset() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.boot, l.ended, l.running, l.latest = "", activity.CommandCounts{}, nil, nil
}

func (l *commandLog) read() *activity.CommandLog {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := &activity.CommandLog{Boot: l.boot, CommandCounts: l.ended}
	for c := range l.running {
		c.Duration = time.Since(c.StartedAt)
		c.TimedOut = !c.deadline.IsZero() && time.Until(c.deadline) < min(deadlineMargin, c.Duration)
		out.Count(&c.Command)
	}
	for _, c := range l.latest {
		if out.Latest = append(out.Latest, c.Command); c.stream.abandoned() {
			out.Disconnected++
		}
	}
	return out
}

// getCommands handles GET /commands. The texts are included only with ?text=true.
func (s *Server) getCommands(w http.ResponseWriter, r *http.Request) {
	log := s.procs.commands.read()
	if r.URL.Query().Get("text") != "true" {
		log = log.WithoutText()
	}
	writeJSON(w, http.StatusOK, log)
}
