package bench

import (
	"context"
	_ "embed"
	"fmt"
	"io"
	"maps"
	"math"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

//go:embed work.sh
var workScript string

// stepTimes has the milliseconds of each step of one run of the script.
type stepTimes map[string]float64

func parseSteps(output string) stepTimes {
	times := stepTimes{}
	for line := range strings.Lines(output) {
		var name string
		var micros int64
		if _, err := fmt.Sscan(line, &name, &micros); err == nil && micros > 0 {
			times[clientconn.Printable(name)] = float64(micros) / 1000
		}
	}
	return times
}

// work runs the script in a sandbox and, on the daemon's host, with the host's own tools.
func (b *bench) work(ctx context.Context) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{MemoryBytes: 1 << 30})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	inside, host := make([]stepTimes, b.rounds()), make([]stepTimes, b.rounds())
	for i := range inside {
		var out strings.Builder
		start := &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-c", workScript}}, Stdin: new(false)}
		if err := g.Run(ctx, start, nil, &out, io.Discard); err != nil {
			return Result{}, err
		}
		if inside[i] = parseSteps(out.String()); b.Conn.Local {
			if host[i], err = workOnHost(ctx); err != nil {
				return Result{}, fmt.Errorf("run the workload on this host: %w", err)
			}
		}
	}
	return Result{Series: compareSteps(inside, host)}, nil
}

func workOnHost(ctx context.Context) (stepTimes, error) {
	cmd := exec.CommandContext(ctx, "/bin/bash", "-c", workScript) //nolint:gosec // an embedded script
	cmd.Env = []string{"PATH=/usr/bin:/bin"}
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // the script then deletes its files
	out, err := cmd.Output()
	return parseSteps(string(out)), err
}

// compareSteps returns the times of each step. For the steps that the host ran too, it adds their ratios and the geometric mean.
func compareSteps(inside, host []stepTimes) (all []Series) {
	const times = "x host"
	mean := Series{Name: "geometric mean", Unit: times}
	logSum, compared := make([]float64, len(inside)), make([]float64, len(inside))
	for _, name := range slices.Sorted(maps.Keys(inside[0])) {
		took, ratio := Series{Name: name, Unit: "ms"}, Series{Name: name + " ratio", Unit: times}
		for i := range inside {
			own, native := inside[i][name], host[i][name]
			if own > 0 {
				took.Samples = append(took.Samples, own)
			}
			if own > 0 && native > 0 {
				ratio.Samples, logSum[i], compared[i] = append(ratio.Samples, own/native), logSum[i]+math.Log(own/native), compared[i]+1
			}
		}
		all = append(all, took, ratio)
	}
	for i, n := range compared {
		if n > 0 {
			mean.Samples = append(mean.Samples, math.Exp(logSum[i]/n))
		}
	}
	return slices.DeleteFunc(append(all, mean), func(s Series) bool { return len(s.Samples) == 0 })
}
