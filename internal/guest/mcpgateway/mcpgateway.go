// Package mcpgateway implements the mcp-gateway command, which the E2B SDKs run for their mcp option. It clones MCP servers from git
// repositories, runs them on standard input and output, and serves them all on one HTTP endpoint.
//
// It relays JSON-RPC without the MCP SDK, whose package initializers would run at every start of the guest agent.
package mcpgateway

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// Command is the argument of the guest binary that runs the gateway.
const Command = "mcp-gateway"

const (
	address   = ":50005"
	tokenFile = "/etc/mcp-gateway/.token" //nolint:gosec // a path
	reposDir  = "/var/lib/mcp-gateway"
	logFile   = "/var/log/mcp-gateway.log"
	// readyWord is what the background process prints if it has started.
	readyWord = "ready"
	// maxLaunch is less than the minute that the SDKs wait. A longer installation continues in the background, and requests wait for it.
	maxLaunch = 50 * time.Second
)

// serverConfig is one entry of the mcp option.
type serverConfig struct {
	RunCmd     string            `json:"runCmd"`
	InstallCmd string            `json:"installCmd"`
	Envs       map[string]string `json:"envs"`
	// The Python SDK spells the commands differently.
	PythonRunCmd     string `json:"run_cmd"`
	PythonInstallCmd string `json:"install_cmd"`
}

// Run runs the command.
func Run(ctx context.Context, args []string) error {
	switch {
	case len(args) == 2 && args[0] == "--config":
		return launch(ctx, args[1])
	case len(args) == 1 && args[0] == "serve":
		return serve(ctx)
	case len(args) > 1 && args[0] == "pull":
		for _, name := range args[1:] {
			if err := clone(ctx, name, serverConfig{}); err != nil {
				return err
			}
		}
		return nil
	}
	return errors.New("usage: mcp-gateway --config JSON, or mcp-gateway pull github/OWNER/REPO")
}

func checkName(name string) error {
	if !strings.Contains(name, "/") {
		return fmt.Errorf("MCP server %q is a name from Docker's catalog, which is not supported: "+
			"use its repository instead, as in {'github/OWNER/REPO': {installCmd: 'npm install', runCmd: 'node server.js'}}", name)
	}
	if !regexp.MustCompile(`^github(/\.?[\w-][\w.-]*){2}$`).MatchString(name) {
		return fmt.Errorf("MCP server %q: expected github/OWNER/REPO", name)
	}
	return nil
}

func parseConfig(r io.Reader) (map[string]serverConfig, error) {
	var config map[string]serverConfig
	if err := json.NewDecoder(r).Decode(&config); err != nil {
		return nil, fmt.Errorf("read the mcp option: %w", err)
	}
	var problems []error
	for _, name := range slices.Sorted(maps.Keys(config)) {
		c := config[name]
		c.RunCmd, c.InstallCmd = cmp.Or(c.RunCmd, c.PythonRunCmd), cmp.Or(c.InstallCmd, c.PythonInstallCmd)
		config[name] = c
		if err := checkName(name); err != nil {
			problems = append(problems, err)
		} else if c.RunCmd == "" {
			problems = append(problems, fmt.Errorf("MCP server %q has no runCmd", name))
		}
	}
	return config, errors.Join(problems...)
}

// command returns a shell command with the server's variables.
func (c serverConfig) command(ctx context.Context, dir, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/bin/bash", "-c", script) //nolint:gosec // the sandbox's owner configured it
	cmd.Dir, cmd.Env = dir, os.Environ()
	for name, value := range c.Envs {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	return cmd
}

func (c serverConfig) run(ctx context.Context, dir, script string) error {
	if out, err := c.command(ctx, dir, script).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", script, err, tail(out, 2<<10))
	}
	return nil
}

func tail(output []byte, n int) []byte { return output[max(0, len(output)-n):] }

// clone clones a server's repository, unless the template has it.
func clone(ctx context.Context, name string, c serverConfig) error {
	if err := checkName(name); err != nil {
		return err
	}
	dir := filepath.Join(reposDir, name)
	if _, err := os.Stat(dir); err == nil {
		return nil
	}
	return c.run(ctx, "/", "PATH=/usr/bin:/bin:$PATH GIT_TERMINAL_PROMPT=0 git clone --quiet --depth 1 https://github.com"+strings.TrimPrefix(name, "github")+" "+dir)
}

// launch starts the gateway in the background and waits until it is ready. The configuration may contain secrets, so it is not an argument.
func launch(ctx context.Context, config string) error {
	log, err := os.OpenFile(logFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = log.Close() }() // the child has its own
	cmd := exec.CommandContext(ctx, "/proc/self/exe", Command, "serve")
	cmd.Args[0], cmd.Stdin, cmd.Stderr, cmd.SysProcAttr = os.Args[0], strings.NewReader(config), log, &syscall.SysProcAttr{Setsid: true}
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	if status, err := io.ReadAll(out); err != nil || string(status) == readyWord {
		return err
	}
	output, err := os.ReadFile(logFile) // what the servers printed, and then the gateway's error
	return errors.Join(errors.New(string(tail(output, 8<<10))), err)
}

func serve(ctx context.Context) error {
	const variable = "GATEWAY_ACCESS_TOKEN"
	g := &gateway{token: os.Getenv(variable)} //nolint:forbidigo // The SDKs pass it this way.
	if g.token == "" {
		return errors.New(variable + " is not set")
	}
	config, err := parseConfig(os.Stdin)
	if err = errors.Join(err, os.Unsetenv(variable)); err != nil {
		return err
	}
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", address)
	if err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(tokenFile), 0o700), os.WriteFile(tokenFile, []byte(g.token), 0o600)); err != nil { //nolint:gosec // a constant path
		return err
	}
	ready := sync.OnceValue(func() error {
		_, err := os.Stdout.WriteString(readyWord)
		return errors.Join(err, os.Stdout.Close())
	})
	defer time.AfterFunc(maxLaunch, func() { _ = ready() }).Stop() // the call below reports an error
	for _, name := range slices.Sorted(maps.Keys(config)) {
		u := &upstream{name: name, dir: filepath.Join(reposDir, name), config: config[name]}
		if err := u.install(ctx); err != nil {
			return fmt.Errorf("MCP server %s: %w", name, err)
		}
		g.upstreams = append(g.upstreams, u)
	}
	if err := ready(); err != nil {
		return err
	}
	return (&http.Server{Handler: g, ReadHeaderTimeout: time.Minute}).Serve(ln)
}
