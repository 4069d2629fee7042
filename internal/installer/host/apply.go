package host

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// runSteps runs steps in order.
func (w *worker) runSteps(ctx context.Context, names []string) error {
	steps := map[string]struct {
		text string
		do   func(context.Context) error
	}{
		installer.StepProgram:  {"installing the binary", func(context.Context) error { return w.install() }},
		installer.StepBundle:   {"unpacking the bundle", w.unpack},
		installer.StepSettings: {"writing settings", func(context.Context) error { return w.writeSettings() }},
		installer.StepPackages: {"installing packages for storage classes", w.installPackages},
		installer.StepNFS:      {"starting the NFS server", w.startNFS},
		installer.StepServer:   {"storing the server's address", func(context.Context) error { return w.setServer() }},
		installer.StepService:  {"registering the service", w.register},
		installer.StepJoin:     {"joining", w.join},
		installer.StepStart:    {"starting", w.start},
		installer.StepRestart:  {"restarting; sandboxes continue to run", w.start},
	}
	for _, name := range names {
		step, known := steps[name]
		if !known {
			return fmt.Errorf("unknown step %.40q: the installer and this binary have different versions", name)
		}
		w.progress(step.text)
		if err := step.do(ctx); err != nil {
			return fmt.Errorf("%s: %w", step.text, err)
		}
	}
	return nil
}

// apply runs the requested steps, and returns how clients reach a server.
func (w *worker) apply(ctx context.Context) (installer.Response, error) {
	run := w.runSteps
	if w.request.HealthTimeout > 0 {
		run = w.upgradeWith
	} else if reconfigures(w.request.Steps) {
		run = w.reconfigure
	}
	if err := run(ctx, w.request.Steps); err != nil {
		return installer.Response{}, err
	}
	var answer installer.Response
	own := w.client()
	defer own.Close()
	if id := w.peer().ID; id != "" {
		w.progress("synchronizing with the other servers")
		if _, err := smoke.AwaitServers(ctx, own, id, syncTimeout); err != nil {
			return answer, err
		}
	}
	st, err := smoke.RetryBusy(ctx, own.GetStatus)
	if err != nil {
		return answer, fmt.Errorf("query the daemon: %w", err)
	}
	if st.Member != nil && st.Member.Refused != "" {
		return answer, errors.New(st.Member.Refused)
	}
	answer.Access = w.access(ctx, own, &st)
	if _, err := os.Stat(w.oldRoster()); err == nil && st.Member == nil {
		return answer, w.addToRoster(nil) // copies it into the backup
	}
	return answer, nil
}

// install installs this binary atomically.
func (w *worker) install() error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	source, err := os.Open(self) //nolint:gosec // this binary
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }() // opened for reading
	if err := backUpForeign(installer.BinaryPath); err != nil {
		return err
	}
	return w.place(installer.BinaryPath, source, 0o755)
}

// partialSuffix marks a file that place is still writing.
const partialSuffix = ".new"

// place writes a file atomically, and records that the installer created it.
func (w *worker) place(name string, from io.Reader, mode os.FileMode) error {
	if err := w.recordFile(name); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil { //nolint:gosec // a system directory
		return err
	}
	next := name + partialSuffix
	f, err := os.OpenFile(next, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, mode) //nolint:gosec // one of three files of ours
	if err != nil {
		return err
	}
	_, err = io.Copy(f, from)
	if err = errors.Join(err, f.Chmod(mode), f.Close()); err != nil {
		_ = os.Remove(next) // discard the partial file
		return err
	}
	return durable.Move(next, name)
}

func (w *worker) write(name, text string, mode os.FileMode) error {
	return w.place(name, strings.NewReader(text), mode)
}

func (w *worker) join(ctx context.Context) error {
	j := w.request.Join
	if j == nil {
		return errors.New("the request has no join parameters")
	}
	o := join.Options{Server: j.Server, Token: j.Token, Role: j.Role, Name: j.Name, Address: j.Address, Version: w.version, Notify: w.progress}
	if j.Role == installer.RoleServer {
		return w.joinAsServer(ctx, o)
	}
	_, err := join.Join(ctx, w.cfg, o)
	return err
}
