// Package host is the part of the installer that runs on each host, as root. It reports the host's facts and applies steps.
//
// A process serves one request, as defined by package installer, and exits. Steps are idempotent, so a request can be repeated after any
// interruption. Files written outside the data directory are recorded in it (ledger.go).
package host

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// worker serves one request.
type worker struct {
	version string
	request installer.Request
	cfg     *config.Config
	in      *bufio.Reader
	out     *json.Encoder
	// left are the files that a removal left because the installer did not create them.
	left []string
	// leader is true if the check before a removal found that this server leads.
	leader bool
}

// maxRequest is the maximum size of a request, in bytes.
const maxRequest = 4 << 20

// Serve prints the greeting, reads one request and writes the response.
func Serve(ctx context.Context, in io.Reader, out io.Writer, version string) error {
	if os.Geteuid() != 0 {
		return errors.New("this is an internal command that `cloister install` runs as root")
	}
	if _, err := fmt.Fprintln(out, sshexec.Greeting); err != nil {
		return err
	}
	w := &worker{version: version, in: bufio.NewReader(io.LimitReader(in, maxRequest)), out: json.NewEncoder(out)}
	line, err := w.in.ReadBytes('\n')
	if err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	if err := json.Unmarshal(line, &w.request); err != nil {
		return fmt.Errorf("read the request: %w", err)
	}
	answer, err := w.serve(ctx)
	answer.Done = err == nil
	if err != nil {
		answer.Error = err.Error()
	}
	return w.out.Encode(answer)
}

func (w *worker) serve(ctx context.Context) (installer.Response, error) {
	here, err := os.ReadFile(w.settingsFile())
	switch {
	case w.request.Do == installer.DoReadExisting:
		recalled, err := w.readExisting(ctx)
		return installer.Response{Existing: recalled}, err
	case w.request.Do != installer.DoRemove && w.request.Do != installer.DoLogs:
	case err == nil && !strings.Contains(w.request.Settings, "data-dir:"):
		w.request.Settings = string(here) // the host's own settings locate its data
	case err != nil && w.request.Colocated:
		return installer.Response{}, fmt.Errorf("read the proxy's settings: %w", err)
	}
	if w.cfg, err = settings(w.request.Settings); err != nil {
		return installer.Response{}, err
	}
	return w.dispatch(ctx)
}

func (w *worker) dispatch(ctx context.Context) (installer.Response, error) {
	switch w.request.Do {
	case installer.DoInspect:
		facts, err := w.inspect(ctx)
		return installer.Response{Facts: facts}, err
	case installer.DoPorts:
		return w.ports(ctx)
	case installer.DoApply:
		free, err := w.lockInstall(ctx)
		if err != nil {
			return installer.Response{}, err
		}
		defer free()
		return w.apply(ctx)
	case installer.DoToken:
		return w.token(ctx)
	case installer.DoRevoke:
		return installer.Response{}, w.revoke(ctx)
	case installer.DoBackUp:
		return installer.Response{}, w.backUp(ctx)
	case installer.DoCordon, installer.DoUncordon:
		return installer.Response{}, w.cordon(ctx)
	case installer.DoAwaitQuorum:
		return installer.Response{}, w.awaitQuorum(ctx)
	case installer.DoStoreRoster:
		return installer.Response{}, writeNames(w.roster(), w.request.Names)
	case installer.DoSmoke:
		return w.smoke(ctx)
	case installer.DoLogs:
		return installer.Response{}, w.logs(ctx)
	case installer.DoRemoveMembers:
		return installer.Response{}, w.removeMembers(ctx)
	case installer.DoRemove:
		err := w.remove(ctx)
		return installer.Response{Left: w.left, Leader: w.leader}, err
	}
	return installer.Response{}, fmt.Errorf("unknown request %.40q: the installer and this binary have different versions", w.request.Do)
}

func (w *worker) ports(ctx context.Context) (installer.Response, error) {
	taken := w.takenPorts(ctx)
	silent, err := w.tryPorts(ctx)
	return installer.Response{Unreachable: silent, Findings: taken}, err
}

func (w *worker) smoke(ctx context.Context) (installer.Response, error) {
	cn := clientconn.NewLocal(w.cfg.DataDir+"/cloister.sock", "cloister run")
	defer cn.Close()
	found, err := smoke.Run(ctx, cn, w.progress)
	if err != nil || preflight.Worst(found) == preflight.LevelFail {
		return installer.Response{Findings: found}, err
	}
	found = smoke.WithProblems(ctx, cn, found, preflight.LevelWarn) // like the checks before the installation
	if len(w.cfg.StorageClasses) > 0 {
		var classes []preflight.Finding
		classes, err = smoke.Storage(ctx, cn, w.progress)
		found = append(found, classes...)
	}
	return installer.Response{Findings: found}, errors.Join(err, w.buildTemplates(ctx))
}

// progress reports progress.
func (w *worker) progress(step string) { _ = w.out.Encode(installer.Response{Step: step}) } // the caller may have disconnected

// settings loads the text of a settings file that has not been written yet.
func settings(text string) (*config.Config, error) {
	f, err := os.CreateTemp("", "cloister-settings-")
	if err != nil {
		return nil, fmt.Errorf("check the settings: %w", err)
	}
	defer func() { _ = os.Remove(f.Name()) }() // a temporary file
	_, err = f.WriteString(text)
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("check the settings: %w", err)
	}
	flags := pflag.NewFlagSet("settings", pflag.ContinueOnError)
	config.Flags(flags)
	if err := flags.Set("config", f.Name()); err != nil {
		return nil, err
	}
	return config.Load(flags, nil)
}

// client returns a client for the local daemon.
func (w *worker) client() *client.Client { return client.NewLocal(w.cfg.DataDir + "/cloister.sock") }

// revoke revokes a join token.
func (w *worker) revoke(ctx context.Context) error {
	own := w.client()
	defer own.Close()
	return own.RevokeJoinToken(ctx, w.request.TokenID)
}

// token creates a join token.
func (w *worker) token(ctx context.Context) (installer.Response, error) {
	own := w.client()
	defer own.Close()
	if w.request.Replace {
		if err := w.removeDeadServer(ctx, own, w.request.Names[0]); err != nil {
			return installer.Response{}, err
		}
	}
	const seconds = 3600
	t, err := own.CreateJoinToken(ctx, client.CreateJoinTokenRequest{Role: w.request.Role, Uses: &w.request.Uses, TTLSeconds: seconds})
	if err != nil {
		return installer.Response{}, err
	}
	if err := w.addToRoster(w.request.Names); err != nil {
		return installer.Response{}, err
	}
	if len(t.Servers) == 0 {
		return installer.Response{}, errors.New("the server has no advertised address: set cluster-advertise")
	}
	at := max(0, slices.Index(t.Servers, w.cfg.ClusterAdvertise)) // another server may be down
	return installer.Response{Token: t.Text, TokenID: t.ID, Server: t.Servers[at]}, nil
}
