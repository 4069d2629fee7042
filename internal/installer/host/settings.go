package host

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/lib/socket"
	"github.com/cloister-dev/cloister/internal/node/vmm"
)

// readExisting returns what the installer needs to compute this host's settings.
func (w *worker) readExisting(ctx context.Context) (*installer.Existing, error) {
	text, _ := os.ReadFile(w.settingsFile()) // missing on a new host
	all, err := addresses()
	if err != nil {
		return nil, err
	}
	toPeer := socket.OwnAddress(append(w.request.Dial, socket.DefaultRouteProbe)[0])
	if at := slices.IndexFunc(all, func(p netip.Prefix) bool { return p.Addr().String() == toPeer }); at > 0 {
		all[0], all[at] = all[at], all[0]
	}
	is, _ := join.ReadState(config.Host{}.Main().DataDir) // an unreadable directory has no role
	_, noNFS := os.Stat(nfsUnitFile)
	return &installer.Existing{Settings: string(text), Addresses: all, ForeignNFS: foreignNFS(ctx), OwnNFS: noNFS == nil, Node: is.Role == installer.RoleNode}, nil
}

// instance identifies this boot of this host.
func instance() string {
	boot, err1 := os.ReadFile("/proc/sys/kernel/random/boot_id")
	network, err2 := os.Readlink("/proc/self/ns/net") // containers share the boot ID
	if err1 != nil || err2 != nil {
		return ""
	}
	return strings.TrimSpace(string(boot)) + " " + network
}

// overrides returns the names of settings from a manual start, which take precedence over the settings file.
func (w *worker) overrides() []string {
	last, _ := config.ReadStart(w.cfg.DataDir) // the daemon reports a damaged file
	if !last.Background {
		return nil
	}
	last.Flags = slices.DeleteFunc(last.Flags, func(flag string) bool { return flag == "--config="+w.settingsFile() })
	if last.Command == "server" && !w.cfg.ServerOnly {
		return append(last.Names(), "server-only")
	}
	return last.Names()
}

// writeSettings replaces the settings file, and drops whatever would override it.
func (w *worker) writeSettings() error {
	if slices.Contains(w.changes(), "node-address") {
		if err := join.SetAddress(w.cfg.DataDir, w.cfg.NodeAddress); err != nil {
			return err
		}
	}
	if err := w.write(w.settingsFile(), w.request.Settings, 0o600); err != nil || len(w.overrides()) == 0 {
		return err
	}
	return config.Start{Command: "run", Dir: "/"}.Write(w.cfg.DataDir)
}

// checkHostSettings finds settings on the host that contradict the desired ones.
func (w *worker) checkHostSettings() []preflight.Finding {
	if w.request.Colocated {
		return nil
	}
	var out []preflight.Finding
	main := config.Host{}.Main()
	if is, _ := join.ReadState(main.DataDir); main.DataDir != w.cfg.DataDir && is.Role != "" { // an unreadable directory has no role
		out = append(out, preflight.Finding{
			Check: "data directory", Level: preflight.LevelFail, Detail: fmt.Sprintf("this host's data is in %s, but the settings name %s", main.DataDir, w.cfg.DataDir),
			Remedy: "set data-dir to " + main.DataDir + " in the file given with --config",
		})
	}
	var shadowed []string
	for _, name := range main.Variables() {
		if strings.Contains(w.request.Settings, "\n"+name+":") {
			shadowed = append(shadowed, name)
		}
	}
	if len(shadowed) > 0 {
		out = append(out, preflight.Finding{
			Check: "settings", Level: preflight.LevelWarn, Detail: config.VariablesFile + " overrides " + strings.Join(shadowed, ", "), Remedy: "delete these variables there",
		})
	}
	return out
}

func (w *worker) setServer() error {
	if w.request.Server == "" {
		return errors.New("the request has no address")
	}
	_, err := join.SetServer(w.cfg.DataDir, w.request.Server)
	return err
}

// checkRangeChange rejects a new network-range while sandboxes or VMs run on the host: its daemon would not start.
func (w *worker) checkRangeChange(ctx context.Context, f *installer.Facts, is *join.State) []preflight.Finding {
	if !is.Running || is.Holder.Node == "" || !slices.Contains(f.Changes, "network-range") {
		return nil
	}
	if len(vmm.StartedNetworks(filepath.Join(w.cfg.DataDir, "node", "vms"))) > 0 {
		return []preflight.Finding{{
			Check: "running VMs", Level: preflight.LevelFail, Detail: "network-range cannot change while VMs run on this host", Remedy: "stop or move them",
		}}
	}
	own := w.client().WithProject(types.AllProjects)
	defer own.Close()
	running, _, _ := own.ListSandboxes(ctx, client.ListSandboxesOptions{States: []string{"running"}, Node: string(is.Holder.Node), Limit: 1}) // the daemon checks too
	if len(running) == 0 {
		return nil
	}
	return []preflight.Finding{{
		Check: "running sandboxes", Level: preflight.LevelFail, Detail: "network-range cannot change while sandboxes run on this host", Remedy: "pause or kill them, or drain the node",
	}}
}
