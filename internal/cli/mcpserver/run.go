package mcpserver

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
)

// maxCellResponse limits what is read from a sandbox for one cell.
const maxCellResponse = 128 << 20

// defaultTimeout is below the minute after which most clients abandon a call, so that the agent gets the output so far.
const defaultTimeout = 50 * time.Second

func withTimeout(ctx context.Context, seconds uint16) (context.Context, context.CancelFunc) {
	d := cmp.Or(time.Duration(seconds)*time.Second, defaultTimeout)
	return context.WithTimeoutCause(ctx, d, fmt.Errorf("timed out after %v; raise timeout_seconds", d))
}

type commandInput struct {
	Target
	Command    string `json:"command"`
	Timeout    uint16 `json:"timeout_seconds,omitempty" jsonschema:"default: 50"`
	Background bool   `json:"background,omitempty" jsonschema:"return immediately with the process ID and a log file"`
}

func runCommand(ctx context.Context, g *clientconn.Guest, in commandInput, out *result) error {
	ctx, cancel := withTimeout(ctx, in.Timeout)
	defer cancel()
	args := []string{"-l", "-c", in.Command}
	if in.Background {
		args = []string{"-c", `set -m; log=/tmp/command-$$.log; /bin/bash -l -c "$0" >$log 2>&1 & echo "process $! writes to $log"`, in.Command}
	} else if startsJob.MatchString(in.Command) {
		args = []string{"-c", withJobs, in.Command}
	}
	err := g.Run(ctx, &process.StartRequest{Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: args}, Stdin: new(false)}, nil, out, out)
	if exit, ok := errors.AsType[*clientconn.ExitError](err); ok && exit.Reason != "" {
		err = fmt.Errorf("%w: %s", err, exit.Reason)
	}
	return cmp.Or(context.Cause(ctx), err)
}

// startsJob matches the shell's operator &. A match inside quotes does no harm.
var startsJob = regexp.MustCompile(`[^&>|]&($|[^&>])`)

// withJobs runs the command $0, whose background jobs would keep its output open. It discards their output from a second after its exit.
const withJobs = `exec 2>/dev/null 3> >(exec cat); relay=$!; exec 4</proc/self/fd/3
/bin/bash -l -c "$0" >&3 2>&1 3>&- 4<&-; status=$?
exec 3>&-; sleep 1; kill $relay
cat <&4 >/dev/null & exit $status`

type codeInput struct {
	Target
	Code     string `json:"code"`
	Language string `json:"language,omitempty" jsonschema:"python (default), javascript, typescript or bash"`
	Timeout  uint16 `json:"timeout_seconds,omitempty" jsonschema:"default: 50"`
}

func (s *session) runCode(ctx context.Context, g *clientconn.Guest, in codeInput, out *result) error {
	ctx, cancel := withTimeout(ctx, in.Timeout)
	defer cancel()
	base, err := s.cn.PortURL(ctx, g.Sandbox.ID, types.InterpreterPort)
	if err != nil {
		return err
	}
	body, _ := json.Marshal(map[string]string{"code": in.Code, "language": in.Language}) // only strings
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, base+"/execute", bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := g.Do(req)
	if err == nil {
		err = errors.Join(readCell(io.LimitReader(resp.Body, maxCellResponse), out), resp.Body.Close())
	}
	return cmp.Or(context.Cause(ctx), err)
}

func readCell(body io.Reader, out *result) (failure error) {
	for lines := json.NewDecoder(body); ; {
		var line struct {
			Type, Text, Name, Value, Traceback string
			Markdown, HTML                     string
			PNG, JPEG                          []byte
		}
		if err := lines.Decode(&line); err != nil {
			return fmt.Errorf("the cell's output is incomplete: %w", err)
		}
		if strings.HasPrefix(line.Text, "<IPython.") { // only the object's class
			line.Text = cmp.Or(line.Markdown, line.HTML, line.Text)
		}
		out.printf("%s%s", line.Text, line.Traceback)
		switch {
		case line.Type == "end_of_execution":
			return failure
		case line.Type == "error":
			failure = fmt.Errorf("%s: %s", line.Name, line.Value)
		case line.PNG != nil:
			out.image("image/png", line.PNG)
		case line.JPEG != nil:
			out.image("image/jpeg", line.JPEG)
		case line.Type == "result":
			out.printf("\n")
		}
	}
}

type portInput struct {
	Target
	Port uint16 `json:"port"`
}

func (s *session) portURL(ctx context.Context, g *clientconn.Guest, in portInput, out *result) error {
	if in.Port == 0 {
		return errors.New("port 0: expected 1 to 65535")
	}
	status, err := s.cn.API.GetStatus(ctx) // the connection's own URL may be that of a local socket
	if err == nil {
		out.printf("%s", publicURL(status.ProxyURL, status.Domain, g.Sandbox.ID, in.Port))
	}
	return err
}

// publicURL returns the URL of a port. It prefers the sandbox's own host name, because a page's absolute paths would escape a path prefix.
func publicURL(proxyURL, domain, id string, port uint16) string {
	proxy, err := url.Parse(proxyURL)
	// Without a domain the proxy accepts any, but its certificate might not.
	if err == nil && domain == "" && proxy.Scheme == "http" && slices.Contains([]string{"localhost", "127.0.0.1", "::1", "0.0.0.0", "::", ""}, proxy.Hostname()) {
		domain = "cloister.localhost"
	}
	if err != nil || domain == "" {
		return fmt.Sprintf("%s/sandbox/%s/%d/", strings.TrimSuffix(proxyURL, "/"), id, port)
	}
	if !strings.Contains(domain, ":") && proxy.Port() != "" {
		domain += ":" + proxy.Port()
	}
	return fmt.Sprintf("%s://%d-%s.%s/", proxy.Scheme, port, id, domain)
}
