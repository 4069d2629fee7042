package turns

import (
	"cmp"
	"net/http"
	"testing"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/test/harness"
)

// BenchmarkCommands compares the duration of commands with that in a release. It sends them as the SDKs do.
func BenchmarkCommands(b *testing.B) {
	if *base == "" {
		*base = harness.Release(b, harness.LastRelease())
	}
	timers := []func(string) float64{newRunner(b, "released", *base).commandTimer(b), newRunner(b, "now", harness.Binary(b)).commandTimer(b)}
	for b.Loop() {
		for _, c := range []struct {
			name, script string
			repeat       int
		}{{"empty", "true", 50}, {"bulk", "head -c 32M /dev/zero", 2}, {"lines", "for i in {1..20000}; do echo $i; done", 2}} {
			var took [2][]float64
			for n := range 2 * c.repeat * *samples {
				which := (n + 1) / 2 % 2 // each goes first in turn
				took[which] = append(took[which], timers[which](c.script))
			}
			b.ReportMetric(median(took[1]), c.name+"-ms")
			b.ReportMetric(median(took[1])/median(took[0]), c.name+"-now/released")
		}
	}
	b.ReportMetric(0, "ns/op") // meaningless here
}

// commandTimer returns a function that runs a script in a sandbox, and returns the milliseconds.
func (r *runner) commandTimer(b *testing.B) func(script string) float64 {
	b.Helper()
	s, err := r.config.Conn.API.CreateSandbox(b.Context(), client.CreateSandboxRequest{TimeoutSeconds: 3600})
	if err != nil {
		b.Fatal(err)
	}
	g, err := r.config.Conn.Open(b.Context(), s, "")
	if err != nil {
		b.Fatal(err)
	}
	agent := processconnect.NewProcessClient(&http.Client{Timeout: time.Minute}, g.URL, connect.WithProtoJSON())
	return func(script string) float64 {
		ctx, call := connect.NewClientContext(b.Context())
		call.RequestHeader().Set("X-Access-Token", s.AccessToken)
		began := time.Now()
		stream, err := agent.Start(ctx, &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-l", "-c", script}}})
		if err != nil {
			b.Fatal(err)
		}
		var end *process.ProcessEvent_EndEvent
		for stream.Receive() {
			end = stream.Msg().GetEvent().GetEnd()
		}
		if err := cmp.Or(stream.Err(), stream.Close()); err != nil || end == nil || end.GetExitCode() != 0 {
			b.Fatal(end, err)
		}
		return time.Since(began).Seconds() * 1000
	}
}
