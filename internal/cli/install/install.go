package install

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/sandboxes"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/inventory"
	"github.com/cloister-dev/cloister/internal/installer/sshexec"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// installFlags select the hosts and the options of an installation.
type installFlags struct {
	// dataDir overrides the data-dir setting, unless it is empty.
	dataDir string

	file, mode, settings string
	ignore, limit        []string
	yes, dryRun, force   bool
	// bundle is the file to copy to the hosts, and signer the key that must have signed it. offline forbids downloads.
	bundle, signer string
	offline        bool

	healthTimeout time.Duration
	noBackup      bool
}

func (f *installFlags) register(c *cobra.Command) {
	c.Flags().StringVarP(&f.file, "inventory", "i", "", "inventory `file` in Ansible's INI or YAML format; a vars.yml next to it is also read")
	c.Flags().StringVar(&f.settings, "config", "", "YAML `file` with settings for every host; later runs keep them until another file is given")
	config.ListVar(c.Flags(), &f.ignore, "ignore", "", "ignore failures of this `check`, as named in the plan (repeatable)")
	f.registerLimit(c)
}

func (f *installFlags) registerLimit(c *cobra.Command) {
	config.ListVar(c.Flags(), &f.limit, "limit", "", "act only on inventory hosts that match this `name`, such as node1 or 'node*' (repeatable)")
}

// The values of --mode.
const (
	modeAllInOne  = "all-in-one"
	modeMultiNode = "multi-node"
)

func (ic commands) installCommand() *cobra.Command {
	var f installFlags
	c := &cobra.Command{
		Use:   "install [-i hosts.ini]",
		Short: "Install a cluster over SSH",
		Long: "Install a cluster on the hosts of an inventory, over SSH.\n\n" +
			"The command checks each host, installs the binary, settings and systemd service, and joins the host\n" +
			"to the cluster. It finishes by running a test sandbox on each node. Steps that are already done are\n" +
			"skipped, so you can interrupt it, repeat it, or add hosts.\n\n" +
			"The hosts in [server], [kube-master] and [etcd] become servers, up to five.\n\n" +
			"With a new binary, the command upgrades running hosts one at a time. It rolls back a host that does\n" +
			"not become healthy, and then stops.\n\n" +
			"Passwords that are not in the inventory come from CLOISTER_SSH_PASSWORD, CLOISTER_SUDO_PASSWORD and\n" +
			"CLOISTER_SSH_PASSPHRASE, or from a prompt. Append _FILE to a variable's name to read its value from\n" +
			"a file.",
		Example: "  cloister install -i hosts.ini --dry-run\n  cloister install -i hosts.ini --yes\n  cloister install --mode all-in-one",
		Args:    command.Exactly(0, "no arguments"),
	}
	f.register(c)
	c.Flags().StringVar(&f.mode, "mode", "", "all-in-one (this host only) or multi-node (default: prompt on a terminal, if there is no inventory)")
	c.Flags().BoolVarP(&f.yes, "yes", "y", false, command.RequiredYes+" to remove hosts, and always to make nodes servers")
	c.Flags().StringVar(&f.bundle, "bundle", "", "bundle `file` from `cloister bundle create`, with templates and packages for offline hosts")
	sandboxes.SignerFlag(c, &f.signer)
	c.Flags().BoolVar(&f.offline, "offline", false, "fail before starting if any host would need to download something")
	c.Flags().BoolVar(&f.dryRun, "dry-run", false, "print the plan without changing anything")
	healthTimeoutFlag(c, &f.healthTimeout)
	c.Flags().BoolVar(&f.noBackup, "no-backup", false, "do not back up the server to backup-to before upgrading it")
	_ = c.RegisterFlagCompletionFunc("mode", cobra.FixedCompletions([]string{modeAllInOne, modeMultiNode}, cobra.ShellCompDirectiveNoFileComp))
	c.RunE = func(c *cobra.Command, _ []string) error {
		if err := checkHealthTimeout(f.healthTimeout); err != nil {
			return err
		}
		if err := ic.chooseMode(c.Context(), &f); err != nil {
			return err
		}
		in, err := ic.installer(&f, false)
		if err != nil {
			return err
		}
		defer in.Close(c.Context())
		return ic.install(c, in, &f)
	}
	return c
}

// installer returns an installer for the hosts that the flags select.
func (ic commands) installer(f *installFlags, check bool) (*installer.Installer, error) {
	v, err := ic.readInventory(f)
	if err != nil {
		return nil, err
	}
	settings, err := readSettings(f.settings)
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	if ic.Target.Flagged("data-dir") {
		f.dataDir = ic.Target.DataDir
	}
	given, err := f.readBundle(settings)
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	self, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("find this binary: %w", err)
	}
	d, err := ic.dialer()
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	last := make(map[string]string)
	in, err := installer.New(installer.Config{
		Inventory: v, Dialer: d, Binary: self, DataDir: config.Default().DataDir, Bundle: given, Ignore: f.ignore, Limit: f.limit, Check: check, Keep: check || f.dryRun,
		Settings: settings, Complete: func(all map[string]any) { f.complete(all, given) }, Offline: f.offline, Promote: f.yes, HealthTimeout: f.healthTimeout, NoBackup: f.noBackup,
		Notify: func(name, text string) {
			mu.Lock()
			defer mu.Unlock()
			if last[name] != text {
				last[name] = text
				_, _ = fmt.Fprintf(ic.Err, "%-20s %s\n", name, text)
			}
		},
	})
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	return in, nil
}

// readInventory reads the inventory, or returns one with only this host.
func (ic commands) readInventory(f *installFlags) (*inventory.Inventory, error) {
	if f.mode == modeAllInOne {
		name, err := os.Hostname()
		if err != nil {
			return nil, fmt.Errorf("get the host name: %w", err)
		}
		return &inventory.Inventory{Hosts: []inventory.Host{{Name: strings.ToLower(name), Host: name, Local: true, Server: true, Node: true}}}, nil
	}
	if f.file == "" {
		return nil, &command.UsageError{Err: errors.New("an inventory is required, such as -i hosts.ini")}
	}
	v, err := inventory.Read(f.file)
	if err != nil {
		return nil, &command.UsageError{Err: err}
	}
	for _, warning := range v.Warnings {
		_, _ = fmt.Fprintln(ic.Err, "warning: "+warning)
	}
	return v, nil
}

func readSettings(name string) (map[string]any, error) {
	if name == "" {
		return nil, nil
	}
	text, err := os.ReadFile(name) //nolint:gosec // the path comes from the user
	if err == nil {
		text, err = textfile.Decode(text)
	}
	if err == nil {
		err = config.CheckText(text)
	}
	var parsed map[string]any
	if err == nil {
		err = yaml.Unmarshal(text, &parsed)
	}
	if err != nil {
		return nil, fmt.Errorf("settings file %s: %w", name, err)
	}
	out := map[string]any{} // not nil: an empty file removes the settings of the last one
	maps.Copy(out, parsed)
	return out, nil
}

// dialer returns an SSH dialer with the calling user's configuration, agent and known hosts.
func (ic commands) dialer() (*sshexec.Dialer, error) {
	me, err := user.Current()
	if err != nil {
		return nil, fmt.Errorf("look up the current user: %w", err)
	}
	d := &sshexec.Dialer{User: me.Username, Home: me.HomeDir}
	for _, kv := range ic.Environ {
		switch key, value, _ := strings.Cut(kv, "="); {
		case key == "HOME" && value != "":
			d.Home = value
		case key == "SSH_AUTH_SOCK":
			d.Agent = value
		}
	}
	if d.Settings, err = sshexec.ReadSettings(filepath.Join(d.Home, ".ssh", "config")); err != nil {
		_, _ = fmt.Fprintf(ic.Err, "warning: ignoring the SSH configuration: %v\n", err)
	}
	secrets := &secretPrompter{app: ic.App, known: make(map[string]string)}
	d.Ask = secrets.get
	d.Hosts, err = sshexec.OpenHostKeys(filepath.Join(d.Home, ".ssh", "known_hosts"), func(message string) { _, _ = fmt.Fprintln(ic.Err, message) })
	return d, err
}

// report is the JSON output of `cloister install`.
type report struct {
	Plan    installer.Plan     `json:"plan"`
	Outcome *installer.Outcome `json:"outcome,omitempty"`
}

// install plans, confirms, applies and verifies an installation. It reports success only after the verification.
func (ic commands) install(c *cobra.Command, in *installer.Installer, f *installFlags) error {
	p, err := in.Plan(c.Context())
	if err != nil {
		return err
	}
	if f.dryRun {
		if err := ic.Print(report{Plan: p}, func(w io.Writer) { planRows(w, &p) }); err != nil {
			return err
		}
		return refusedError(&p)
	}
	if ic.Output == command.FormatTable {
		planRows(ic.Err, &p)
	}
	if err := ic.confirmPlan(c.Context(), &p, f.yes); err != nil {
		return err
	}
	out := in.Apply(c.Context(), p)
	if err := c.Context().Err(); err != nil {
		return err
	}
	if out.APIURL != "" && out.Stopped == "" {
		if out.SmokeTest, err = in.SmokeTest(c.Context()); err != nil && !out.Failed() { // otherwise the hosts' results have the cause
			return fmt.Errorf("the hosts are installed, but do not work yet: %w", err)
		}
	}
	if err := ic.Print(report{p, &out}, func(w io.Writer) { ic.outcome(w, &out) }); err != nil {
		return err
	}
	if out.Stopped != "" {
		return errors.New(out.Stopped)
	}
	if out.Failed() {
		return errors.New("the installation is incomplete: fix the problems above and run the command again")
	}
	return nil
}

// confirmPlan prompts before the first change. Without a terminal, additions proceed, but removing hosts requires --yes.
func (ic commands) confirmPlan(ctx context.Context, p *installer.Plan, yes bool) error {
	switch {
	case yes || !p.Changes():
		return nil
	case len(p.Gone) > 0:
		return ic.MustConfirm(ctx, "Apply this plan?")
	}
	return ic.Confirm(ctx, "Apply this plan?")
}

func refusedError(p *installer.Plan) error {
	if n := len(p.Refused()); n > 0 {
		return &command.StateError{Err: fmt.Errorf("%d of %d hosts cannot be installed", n, len(p.Hosts))}
	}
	return nil
}
