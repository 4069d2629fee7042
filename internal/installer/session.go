package installer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
)

// BinaryPath is the path of the installed binary on a host.
const BinaryPath = "/usr/local/bin/cloister"

// Command is the hidden subcommand that serves requests on a host.
const Command = "machine"

// session is the installer's session with one host.
type session struct {
	host     *inventory.Host
	conn     *sshexec.Conn
	settings string
	// binary is the path of this binary on the host. staged is the staging directory, if any.
	binary, staged string
	// lost are staging directories left by a broken connection.
	lost     []string
	facts    *Facts
	existing Existing
	notify   func(text string)
	// left are the unrelated files that remain after a removal.
	left []string
	// node is set for a colocated proxy, which uses that node's connection.
	node *session
	// upgrade is true if the host is in the plan's Upgrades.
	upgrade bool
	// readOnly is true for a server outside the limit. It is queried but not changed.
	readOnly bool
	// retainsNode is true for a server that has a node only because it was a node before.
	retainsNode bool
}

// close disconnects from the host. With keep, it leaves the staged binary for the next command.
func (v *session) close(ctx context.Context, keep bool) {
	if v.conn == nil || v.node != nil {
		return
	}
	if v.staged != "" && !keep {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
		defer cancel()
		_, _ = v.conn.Output(ctx, "rm -rf -- "+sshexec.Quote(v.staged)) // a temporary directory
	}
	v.conn.Close()
}

// open logs in, and stages this binary if the host has another one. It reconnects once if the copy fails.
func (v *session) open(ctx context.Context, d *sshexec.Dialer, own binaryInfo) error {
	err := v.connect(ctx, d, own)
	broken, copying := errors.AsType[*copyError](err)
	if !copying || ctx.Err() != nil {
		return err
	}
	v.notify("connection lost; reconnecting")
	v.conn.Close()
	v.conn, v.staged, v.lost = nil, "", []string{v.staged}
	if err = v.connect(ctx, d, own); errors.As(err, &broken) {
		return fmt.Errorf("%w; the connection was lost twice while copying %d MB: retry on a more stable connection, or install the package on the host", err, broken.size>>20)
	}
	return err
}

func loginOf(m *inventory.Host) sshexec.Login {
	l := sshexec.Login{
		Name: m.Name, Host: m.Host, Port: m.Port, User: m.User, Password: string(m.Password), SudoPassword: string(m.SudoPassword),
		KeyFile: m.KeyFile, Jump: m.Jump, ProxyCommand: m.ProxyCommand, Local: m.Local,
	}
	if m.AnyPort {
		l.Port = 0
	}
	if m.Bastion != nil {
		l.Via = new(loginOf(m.Bastion))
	}
	return l
}

func (v *session) connect(ctx context.Context, d *sshexec.Dialer, own binaryInfo) error {
	m := v.host
	v.notify("connecting")
	l := loginOf(m)
	l.First = probeScript()
	conn, err := d.Dial(ctx, l)
	if err != nil {
		return err
	}
	v.conn = conn
	architecture, sum, _ := strings.Cut(strings.TrimSpace(conn.FirstOutput), "\n")
	if architecture != own.architecture {
		return fmt.Errorf("the host's architecture is %s, but this binary is for %s: install from a host of the same architecture, or install the package on it and run `cloister join`", architecture, own.architecture)
	}
	if strings.HasPrefix(sum, own.sum) {
		v.binary = BinaryPath
		return v.discard(ctx, append(abandonedDirs(sum), v.lost...))
	}
	return v.stage(ctx, own, append(abandonedDirs(sum), v.lost...))
}

// call sends a request to the binary on the host and returns its final response.
func (v *session) call(ctx context.Context, r Request, more <-chan struct{}) (Response, error) {
	r.Colocated, r.By = v.node != nil, callerName()
	text, err := json.Marshal(r)
	if err != nil {
		return Response{}, err
	}
	var last Response
	err = v.conn.Call(ctx, sshexec.Call{Program: v.binary, Args: []string{Command}, Request: text, More: more, OnLine: func(line []byte) error {
		var a Response
		if err := json.Unmarshal(line, &a); err != nil {
			return fmt.Errorf("parse the response of %s: %w", v.host.Name, err)
		}
		if a.Step != "" {
			v.notify(a.Step)
			return nil
		}
		last = a
		return nil
	}})
	switch {
	case err != nil:
		return last, err
	case last.Error != "":
		return last, errors.New(last.Error)
	case !last.Done:
		return last, fmt.Errorf("the installer on %s exited before it finished", v.host.Name)
	}
	return last, nil
}

// sshArguments returns how the user's ssh logs in to the host.
func (v *session) sshArguments() string {
	m := v.host
	login := m.Host
	if m.Local {
		login = v.address()
	}
	if m.User != "" {
		login = m.User + "@" + login
	}
	if !m.AnyPort && !m.Local && m.Port != 22 {
		login = fmt.Sprintf("-p %d %s", m.Port, login)
	}
	if m.Jump != "" {
		login = "-J " + m.Jump + " " + login
	}
	return login
}
