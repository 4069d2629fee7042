package guest

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

func (a *agent) commands(t *testing.T, query string) *activity.CommandLog {
	t.Helper()
	_, body, _ := a.do(t, http.MethodGet, "/commands"+query, nil)
	log, err := activity.ParseCommands([]byte(body))
	must(t, err)
	return log
}

func TestCommandLog(t *testing.T) {
	a := newAgent(t)
	a.initialize(t, `{"sandboxId":"one"}`)
	for _, script := range []string{"true", "exit 3", "kill -TERM $$"} {
		a.run(t, script)
	}
	a.start(t.Context(), t, bash("sleep 600"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	c, err := (&processService{a.Server}).command(ctx, bash("sleep 601"))
	must(t, err)
	_, err = a.procs.start(ctx, c)
	must(t, err)
	for _, p := range a.procs.list() {
		if p.config == c.config {
			<-p.done
		}
	}
	log := a.commands(t, "?text=true")
	if want := (activity.CommandCounts{Total: 5, Failed: 2, TimedOut: 1, Running: 1}); log.CommandCounts != want || len(log.Latest) != 5 {
		t.Fatalf("%+v; want %+v", log, want)
	}
	if l := log.Latest; l[1].ExitCode != 3 || l[1].Text != "exit 3" || l[2].ExitCode != 143 || !l[3].Running || !l[4].TimedOut || l[4].Duration <= 0 {
		t.Errorf("commands: %+v", l)
	}
	if text := a.commands(t, "").Latest[1].Text; text != "" {
		t.Errorf("text %q without a request for it", text)
	}
	a.initialize(t, `{"sandboxId":"its-fork"}`)
	a.run(t, "true")
	if forked := a.commands(t, ""); forked.CommandCounts != (activity.CommandCounts{Total: 1}) || forked.Boot == log.Boot {
		t.Errorf("a fork has %+v; want only its own command, in another log", forked)
	}
}

func TestCommandLogIsLimited(t *testing.T) {
	var l commandLog
	for range activity.MaxCommands + 7 {
		l.end(&proc{logged: l.begin(&process.ProcessConfig{Cmd: "true"}, time.Time{}, (&hub{}).subscribe(0, false))})
	}
	if got := l.read(); got.Total != activity.MaxCommands+7 || len(got.Latest) != activity.MaxCommands {
		t.Errorf("%d commands, %d of them listed", got.Total, len(got.Latest))
	}
}

func TestCommandLogNoticesAFullDisk(t *testing.T) {
	a := newAgent(t)
	a.run(t, "echo No space left on device") // as in a log that a command prints
	a.run(t, "/bin/echo x >/dev/full; /bin/echo x >/dev/full; true")
	if log := a.commands(t, ""); log.NoSpace != 1 {
		t.Errorf("%+v; want one command without space", log)
	}
}

func TestCommandLogNoticesALostClient(t *testing.T) {
	for name, tt := range map[string]struct {
		after func(*subscriber)
		want  int64
	}{
		"its proxy has stopped": {func(*subscriber) {}, 1},
		"it has disconnected":   {(*subscriber).release, 0},
		"it has continued":      {func(s *subscriber) { _, _ = s.attach(0) }, 0},
		"the call is evicted":   {func(s *subscriber) { <-time.After(retention); s.release() }, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			var l commandLog
			sub := (&hub{}).subscribe(0, true)
			l.begin(&process.ProcessConfig{}, time.Time{}, sub)
			r, err := sub.attach(0)
			must(t, err)
			r.close()
			tt.after(sub)
			<-time.After(time.Second)
			if l.read().Disconnected != tt.want {
				t.Errorf("%s: %+v", name, l.read())
			}
		})
	}
}
