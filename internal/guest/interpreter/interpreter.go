// Package interpreter serves the HTTP API of E2B's code interpreter inside a sandbox.
//
// It runs in a process of its own and stores no credentials: for each cell, the guest agent checks the caller's token and returns the
// sandbox's variables. Lock order: a context's turn, then its mutex.
package interpreter

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"time"
)

const (
	// Port is where the SDKs expect the interpreter.
	Port = 49999
	// Command is the argument of the guest binary that runs the interpreter.
	Command = "interpreter"
	// OnDemand is the flag for serving on standard input, which is a listening socket, without starting Python in advance.
	OnDemand = "--on-demand"
)

// Run serves until the process is killed.
func Run(ctx context.Context, agentPort int, args []string) error {
	// A shell starts background commands with SIGINT ignored. Without a handler here, kernels would inherit that.
	signal.Notify(make(chan os.Signal, 1), os.Interrupt)
	s := newServer(fmt.Sprintf("http://127.0.0.1:%d", agentPort), "/home/user")
	var ln net.Listener
	var err error
	if slices.Contains(args, OnDemand) {
		ln, err = net.FileListener(os.Stdin)
	} else if err = s.preload(ctx); err == nil {
		ln, err = (&net.ListenConfig{}).Listen(ctx, "tcp", fmt.Sprintf(":%d", Port))
	}
	if err != nil {
		return err
	}
	return (&http.Server{Handler: s.routes(), ReadHeaderTimeout: time.Minute}).Serve(ln)
}

var errUnauthorized = errors.New("running code requires the sandbox's access token in the header X-Access-Token")

// sandboxEnv returns the environment of kernels. Errors: errUnauthorized if the guest agent rejects the token.
func (s *server) sandboxEnv(ctx context.Context, token string) (map[string]string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, s.agentURL+"/envs", http.NoBody)
	if err != nil {
		return nil, err
	}
	req.Header.Set(tokenHeader, token)
	resp, err := s.agent.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("query the guest agent: %w", err)
	}
	defer func() { _ = resp.Body.Close() }() // only read
	if resp.StatusCode != http.StatusOK {
		return nil, &statusError{http.StatusUnauthorized, errUnauthorized}
	}
	env := map[string]string{"HOME": "/root", "USER": "root", "LOGNAME": "root", "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
	return env, json.NewDecoder(resp.Body).Decode(&env)
}
