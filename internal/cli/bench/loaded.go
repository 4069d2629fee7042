package bench

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// loadedProgram holds incompressible data, and pandas if the template has it. Each request reads and changes a little of the data.
const loadedProgram = `import os, socket
try: import pandas
except ImportError: pass
data = [bytearray(os.urandom(1 << 20)) for _ in range(%d)]
server = socket.create_server(('', %d))
open('/tmp/bench-dirty', 'w').close()
open('/tmp/bench-pid', 'w').write(str(os.getpid()))
while True:
    conn, _ = server.accept()
    conn.recv(65536)
    data[0][0] ^= data[-1][0] | 1
    conn.sendall(b'HTTP/1.0 204 No Content\r\n\r\n')
    conn.close()
`

const (
	loadedPort = 8099
	largeMiB   = 1024
	// settleTime is how long a new sentry takes to release the garbage of its start.
	settleTime = 3 * time.Second
)

func (b *bench) loaded(ctx context.Context) (Result, error) { return b.withData(ctx, heapMiB, true) }

func (b *bench) large(ctx context.Context) (Result, error) { return b.withData(ctx, largeMiB, false) }

// withData measures a sandbox whose memory changes little between saves.
func (b *bench) withData(ctx context.Context, mib int64, fork bool) (Result, error) {
	g, err := b.createSized(ctx, client.Resources{MemoryBytes: (mib + 312) << 20})
	if err != nil {
		return Result{}, err
	}
	defer b.kill(ctx, g.Sandbox)
	if err := startPython(ctx, g, fmt.Sprintf(loadedProgram, mib, loadedPort)); err != nil {
		return Result{}, err
	}
	pause, resume := Series{Name: "later pause", Unit: "ms"}, Series{Name: "resume+answer", Unit: "ms"}
	for range b.rounds() + 1 {
		paused, err := b.pauseOne(ctx, g.Sandbox.ID)
		if err != nil {
			return Result{}, err
		}
		begin := time.Now()
		_, _, err = b.resumeOne(ctx, g)
		if err = errors.Join(err, b.askPython(ctx, g)); err != nil {
			return Result{}, err
		}
		pause.Samples, resume.Samples = append(pause.Samples, ms(paused)), append(resume.Samples, ms(time.Since(begin)))
	}
	first := Series{Name: "first pause", Unit: "ms", Samples: pause.Samples[:1]}
	pause.Samples = pause.Samples[1:]
	var forks []Series
	if fork {
		forks, err = b.forkLoaded(ctx, g)
	}
	return Result{Series: append([]Series{first, pause, resume}, forks...)}, err
}

func startPython(ctx context.Context, g *clientconn.Guest, program string) error {
	return g.Command(ctx, "/bin/bash", "-c", "nohup python3 -c \"$0\" >/tmp/bench-out 2>&1 </dev/null & "+waitForDirty, program)
}

func (b *bench) askPython(ctx context.Context, g *clientconn.Guest) error {
	at, err := b.Conn.PortURL(ctx, g.Sandbox.ID, loadedPort)
	if err != nil {
		return err
	}
	return get(ctx, g, at+"/")
}

func (b *bench) forkLoaded(ctx context.Context, g *clientconn.Guest) ([]Series, error) {
	forks, memory := Series{Name: fmt.Sprintf("fork of %d", forkCount), Unit: "ms"}, Series{Name: "memory per clone (PSS)", Unit: "MiB"}
	for range b.rounds() {
		took, each, err := b.forkAndWeigh(ctx, g, forkCount)
		if err != nil {
			return nil, err
		}
		forks.Samples, memory.Samples = append(forks.Samples, ms(took)), append(memory.Samples, each...)
	}
	return []Series{forks, memory}, nil
}

// forkAndWeigh times a fork and kills the clones. On the daemon's host, it also returns the memory of each in MiB.
func (b *bench) forkAndWeigh(ctx context.Context, g *clientconn.Guest, count int) (took time.Duration, memory []float64, err error) {
	created, took, err := b.forkMany(ctx, g.Sandbox.ID, count)
	defer b.killAll(ctx, created)
	if err != nil || !b.Conn.Local {
		return took, nil, err
	}
	retry.Wait(ctx, settleTime)
	procs, err := sandboxProcesses(b.DataDir)
	for _, s := range created {
		memory = append(memory, float64(procs[s.ID].pss())/(1<<20))
	}
	return took, memory, err
}
