package sandboxes

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// portForward maps a port on this host's loopback to a port of a sandbox.
type portForward struct {
	Local  int `json:"local_port"`
	Remote int `json:"sandbox_port"`
}

func (sc sandboxCommands) sandboxForward() *cobra.Command {
	return &cobra.Command{
		Use:   "forward ID [LOCAL:]PORT...",
		Short: "Forward local TCP ports to a sandbox",
		Long: "Forward local TCP ports to a sandbox, until interrupted.\n\n" +
			"The command listens on 127.0.0.1. LOCAL defaults to PORT, and 0 selects a free port.",
		Example: "  cloister sandbox forward inx8o7vmx4f993ay4qv0 5432\n" +
			"  cloister sandbox forward inx8o7vmx4f993ay4qv0 8080:80 0:6379",
		Args: func(c *cobra.Command, args []string) error {
			return command.Exactly(max(2, len(args)), "a sandbox ID and at least one port")(c, args)
		},
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			var ports []portForward
			for _, arg := range args[1:] {
				port, err := parseForward(arg)
				if err != nil {
					return &command.UsageError{Err: err}
				}
				ports = append(ports, port)
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			if _, err := cn.API.GetSandbox(c.Context(), args[0]); err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return (&forwarder{app: sc.App, cn: cn, id: args[0]}).run(c.Context(), ports)
		},
	}
}

func parseForward(text string) (portForward, error) {
	from, to, found := strings.Cut(text, ":")
	if !found {
		to = from
	}
	local, localErr := strconv.ParseUint(from, 10, 16)
	remote, remoteErr := strconv.ParseUint(to, 10, 16)
	if localErr != nil || remoteErr != nil || remote == 0 {
		return portForward{}, fmt.Errorf("port %q: expected PORT or LOCAL:PORT, such as 8080:80", text)
	}
	if types.IsPrivilegedPort(uint16(remote)) {
		return portForward{}, fmt.Errorf("port %d is reachable only through the proxy", remote)
	}
	return portForward{int(local), int(remote)}, nil
}

// forwarder forwards local connections to one sandbox.
type forwarder struct {
	app *command.App
	cn  *clientconn.Conn
	id  string

	reporting sync.Mutex // held while an error is printed
}

// run listens on all ports, prints them, and serves until ctx is canceled.
func (f *forwarder) run(ctx context.Context, ports []portForward) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	group, ctx := errgroup.WithContext(ctx)
	for i, port := range ports {
		ln, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port.Local})
		if err != nil {
			return fmt.Errorf("%w; 0:%d selects a free local port", err, port.Remote)
		}
		context.AfterFunc(ctx, func() { _ = ln.Close() })
		if addr, ok := ln.Addr().(*net.TCPAddr); ok {
			ports[i].Local = addr.Port
		}
		group.Go(func() error { return f.serve(ctx, ln, port.Remote) })
	}
	err := f.app.Print(ports, func(w io.Writer) {
		for _, port := range ports {
			command.Row(w, fmt.Sprintf("127.0.0.1:%d -> %s:%d", port.Local, f.id, port.Remote))
		}
	})
	if err != nil {
		return err
	}
	return group.Wait()
}

func (f *forwarder) serve(ctx context.Context, ln *net.TCPListener, port int) error {
	for {
		local, err := ln.AcceptTCP()
		if ctx.Err() != nil {
			return nil //nolint:nilerr // an interrupt is the normal exit
		}
		if err != nil {
			return err
		}
		go f.forward(ctx, local, port)
	}
}

// forward serves one connection. After a failure it resets the connection, so that truncated data does not look complete.
func (f *forwarder) forward(ctx context.Context, local *net.TCPConn, port int) {
	defer func() { _ = local.Close() }()
	remote, err := f.cn.API.DialSandbox(ctx, f.id, port)
	if err != nil {
		f.reporting.Lock()
		defer f.reporting.Unlock()
		f.app.Notes(f.cn.Check(err).Error())
		_ = local.SetLinger(0)
		return
	}
	defer func() { _ = remote.Close() }()
	var sending sync.WaitGroup
	defer sending.Wait()
	sending.Go(func() {
		if copyStream(remote, local) != nil || remote.CloseWrite() != nil {
			_ = remote.Close()
		}
	})
	if copyStream(local, remote) != nil || local.CloseWrite() != nil {
		_ = local.SetLinger(0)
		_ = local.Close()
		_ = remote.Close()
	}
}
