package interpreter

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/interpreter/kernel"
	"github.com/cloister-dev/cloister/internal/lib/workingset"
)

// warmUpSocket exists only if the interpreter has preloaded Python. Only root can connect to it.
const warmUpSocket = "/run/cloister-warm-up.sock"

// warmUpDelay lets a burst of creates claim sandboxes before they spend CPU time on a warm-up.
const warmUpDelay = 250 * time.Millisecond

// The Python driver does not count or record cells with this first line.
const (
	hiddenCell  = "# cloister: hidden\n"
	preloadCell = hiddenCell + "get_ipython().kernel.preload()"
	warmUpCell  = hiddenCell + "get_ipython().kernel.warm_up()"
)

// preload starts the default Python context, so that it is part of the template's checkpoint.
func (s *server) preload(ctx context.Context) error {
	defer s.agent.CloseIdleConnections()
	env, err := s.sandboxEnv(ctx, "")
	if errors.Is(err, errUnauthorized) { // this is not a build
		return nil
	}
	if err != nil {
		return err
	}
	c, err := s.contexts.byLanguage("python")
	if err != nil {
		return err
	}
	k, err := c.ensureKernel(ctx, env, func(kernel.Output) {})
	if err != nil {
		return err
	}
	if err = runHidden(ctx, k, env, warmUpCell, preloadCell); err == nil {
		env = maps.Clone(env)
		env["E2B_SANDBOX_ID"] += "-clone" // a first cell also reseeds the random generators
		workingset.Record(k.PID(), func() { err = runHidden(ctx, k, env, warmUpCell, warmUpCell) })
	}
	if err != nil {
		return err
	}
	return s.serveWarmUp(ctx, c, k)
}

func runHidden(ctx context.Context, k *kernel.Kernel, env map[string]string, cells ...string) error {
	for _, code := range cells {
		err := k.Run(ctx, kernel.Cell{Code: code, Env: env}, func(out kernel.Output) {
			fmt.Fprintln(os.Stderr, out.Text, out.ErrorName, out.ErrorValue) // a library that fails here fails again when a cell imports it
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *server) serveWarmUp(ctx context.Context, c *codeContext, k *kernel.Kernel) error {
	_ = os.Remove(warmUpSocket) // left by an earlier process
	ln, err := (&net.ListenConfig{}).Listen(ctx, "unix", warmUpSocket)
	if err != nil {
		return err
	}
	srv := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(warmUpDelay) //nolint:forbidigo // The caller has already disconnected.
		// This fails if the sandbox has been claimed, or is the copy of a user's sandbox.
		if env, err := s.sandboxEnv(ctx, ""); err == nil {
			out := startResponse(w, "python")
			defer out.end()
			c.warmUp(ctx, k, env, out)
		}
	})}
	go func() { _ = srv.Serve(ln) }() // until the process is killed
	return nil
}

// warmUp runs a hidden cell in the preloaded kernel k, unless a user has run a cell in the context.
func (c *codeContext) warmUp(ctx context.Context, k *kernel.Kernel, env map[string]string, out *response) {
	select {
	case c.turn <- struct{}{}:
		defer func() { <-c.turn }()
	default:
		return
	}
	if c.count == 0 && k.Err() == nil {
		_ = k.Run(ctx, kernel.Cell{Code: warmUpCell, Env: env}, out.output) // the next cell reports an exit
	}
}

// WarmUp makes a preloaded interpreter, if there is one, take the page faults of a first cell. After a restore they are most of its time.
func WarmUp(ctx context.Context) {
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", warmUpSocket)
	if err == nil {
		_, _ = conn.Write([]byte("POST / HTTP/1.0\r\n\r\n")) // the response is not needed
		_ = conn.Close()
	}
}
