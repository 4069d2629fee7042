package guest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strconv"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/guest/cgroupfs"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem/filesystemconnect"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/internal/rpc/resume"
)

// Limits on the size of a request in memory.
const (
	maxMessageBytes = 16 << 20
	maxInitBytes    = 8 << 20
	maxRequestBytes = 1 << 20
)

// neverCompress is larger than any message. The agent accepts compressed requests but does not compress responses, because the sandbox's
// CPU is scarcer than bandwidth within a host.
const neverCompress = 1 << 30

const (
	headerTimeout   = 30 * time.Second
	shutdownTimeout = 2 * time.Second
)

// Config configures the agent. The zero value listens on all addresses and acts as the default user.
type Config struct {
	// Addr is the listen address. Empty means DefaultPort on all addresses.
	Addr string
	// Env is the base environment of every process. The settings and the request override it.
	Env []string
	// Root is the directory that contains etc and run. Empty means /.
	Root string
	// DefaultUser is the account for requests without a user. Empty means "user". /init may replace it.
	DefaultUser string
	// Init means that the agent owns the guest. It then reaps orphans and sets the hostname and the clock.
	Init bool
	// Systemd means that systemd is PID 1, and not the agent.
	Systemd bool
	// Identity is the identity of a VM, which does not get it through /init. It is empty for a sandbox.
	Identity vmidentity.Identity
	// Log, if not nil, also receives the agent's log.
	Log slog.Handler
}

// Server is one agent.
type Server struct {
	cfg      Config
	log      *slog.Logger
	ring     *ring
	settings *settingsStore
	users    *users
	reaper   *reaper
	procs    *processes
	calls    calls
	uploads  fileLocks
	watchers *watchers
	cpu      cpuMeter
	idle     idleReleaser
	marked   atomic.Bool // /run/e2b/.E2B_SANDBOX has been written
	handler  http.Handler
	mirror   mirrorRelay

	interpreter                    onDemandInterpreter
	servicesStarted, keysGenerated atomic.Bool
}

// New returns an agent that is not yet running.
func New(cfg Config) *Server {
	if cfg.Addr == "" {
		cfg.Addr = ":" + strconv.Itoa(DefaultPort)
	}
	if cfg.Root == "" {
		cfg.Root = "/"
	}
	cfg.DefaultUser = cmp.Or(cfg.DefaultUser, cfg.Identity.User, "user")
	s := &Server{cfg: cfg, ring: &ring{next: cfg.Log}}
	s.log = slog.New(s.ring)
	s.settings = newSettingsStore(cfg.DefaultUser, cfg.Identity)
	s.users = &users{root: cfg.Root}
	s.reaper = newReaper(cfg.Init)
	if cfg.Init {
		s.reaper.cgroup = cgroupfs.Find(cfg.Env)
	}
	s.procs = newProcesses(s.reaper, s.log)
	s.calls.reset()
	s.watchers = &watchers{byID: map[string]*pollWatcher{}}
	s.handler = s.routes()
	return s
}

// Run listens and serves until ctx is done, and then kills the processes that it started.
func Run(ctx context.Context, cfg Config) error {
	s := New(cfg)
	var lc net.ListenConfig
	ln, err := lc.Listen(ctx, "tcp", s.cfg.Addr)
	if err != nil {
		return fmt.Errorf("listen on %s: %w", s.cfg.Addr, err)
	}
	return s.Serve(ctx, ln)
}

// Serve is like Run, but serves on ln and closes it.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	reaped := make(chan struct{})
	reapCtx, stopReaper := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(reaped)
		s.reaper.run(reapCtx)
	}()
	defer func() {
		s.idle.stop()
		s.calls.reset()
		s.procs.killAll()
		stopReaper()
		<-reaped
	}()
	srv := s.httpServer(ctx)
	failed := make(chan error, 1)
	go func() { failed <- srv.Serve(ln) }()
	s.log.LogAttrs(ctx, slog.LevelInfo, "agent ready", slog.String("addr", ln.Addr().String()), slog.String("version", Version))
	select {
	case err := <-failed:
		return fmt.Errorf("serve on %s: %w", ln.Addr(), err)
	case <-ctx.Done():
	}
	cancel()
	return s.shutdown(srv, failed)
}

func (s *Server) shutdown(srv *http.Server, failed <-chan error) error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	s.watchers.closeAll()
	if err := srv.Shutdown(ctx); err != nil {
		_ = srv.Close()
	}
	if err := <-failed; !errors.Is(err, http.ErrServerClosed) {
		return fmt.Errorf("serve: %w", err)
	}
	return nil
}

func (s *Server) httpServer(ctx context.Context) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler:           s.handler,
		Protocols:         &protocols,
		HTTP2:             &http.HTTP2Config{MaxConcurrentStreams: 4096, MaxReceiveBufferPerConnection: 4 << 20, MaxReceiveBufferPerStream: 1 << 20},
		ReadHeaderTimeout: headerTimeout,
		MaxHeaderBytes:    64 << 10,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          slog.NewLogLogger(s.ring, slog.LevelDebug),
	}
}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.handler.ServeHTTP(w, r) }

// limitRequest rejects an oversized request as invalid. Connect would report ResourceExhausted, which the SDKs take for a rate limit.
func limitRequest(_ string, next http.Handler) http.Handler {
	failure := connect.NewErrorWriter()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength <= maxMessageBytes || r.URL.Path == processconnect.ProcessStreamInputProcedure {
			next.ServeHTTP(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body) // a client that is still sending would miss the response
		_ = failure.Write(w, r, connect.NewError(connect.CodeInvalidArgument, fmt.Errorf(
			"the request has %d bytes and the limit is 16 MiB, about 12 MiB of input: send the input in smaller parts, or write a file", r.ContentLength)))
	})
}

func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	options := []connect.HandlerOption{
		connect.WithReadMaxBytes(maxMessageBytes),
		connect.WithCompressMinBytes(neverCompress),
	}
	once := connect.WithInterceptors(connect.UnaryInterceptorFunc(s.runOnce))
	processes := limitRequest(processconnect.NewProcessHandler(&processService{s}, connect.WithHandlerOptions(options...), once))
	files := limitRequest(filesystemconnect.NewFilesystemHandler(&filesystemService{s}, connect.WithHandlerOptions(options...), once))
	s.handleCalls(mux, "", resume.Service, processes)
	s.handleCalls(mux, "", resume.FileService, files)
	s.handleCalls(mux, "GET ", resume.FilePath, http.HandlerFunc(s.getFiles))
	s.handleCalls(mux, "POST ", resume.FilePath, http.HandlerFunc(s.postFiles))
	mux.HandleFunc("POST "+resume.AckPath, s.postAck)
	mux.HandleFunc("GET /health", func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		w.WriteHeader(http.StatusNoContent)
	})
	mux.HandleFunc("POST /files/compose", s.postCompose)
	mux.HandleFunc("GET /files/tree", s.getTree)
	mux.HandleFunc("POST /files/tree", s.postTree)
	mux.HandleFunc("POST /init", s.postInit)
	mux.HandleFunc("POST /copy", s.postCopy)
	mux.HandleFunc("POST /accounts", s.postAccounts)
	mux.HandleFunc("GET /envs", s.getEnvs)
	mux.HandleFunc("GET /metrics", s.getMetrics)
	mux.HandleFunc("GET /addresses", getAddresses)
	mux.HandleFunc("GET /logs", s.getLogs)
	mux.HandleFunc("GET /commands", s.getCommands)
	mux.HandleFunc("GET /loopback", s.getLoopback)
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		writeError(w, httpErrorf(http.StatusNotFound, "no such route: %s %s", r.Method, r.URL.Path))
	})
	return s.idle.around(allowOrigins(s.requireToken(mux)))
}
