package host

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/daemon/upgrade"
	"github.com/cloister-dev/cloister/internal/installer"
)

// inspect returns the host's facts. It changes nothing.
func (w *worker) inspect(ctx context.Context) (*installer.Facts, error) {
	if _, err := upgrade.Await(ctx, w.cfg.DataDir); err != nil { // it may outlive an interrupted command
		return nil, err
	}
	w.awaitDaemon(ctx)
	standing, err := join.ReadState(w.cfg.DataDir)
	if err != nil {
		return nil, err
	}
	f := &installer.Facts{
		CPUs: runtime.NumCPU(), Now: time.Now(), Range: w.cfg.Range(), Role: string(standing.Role), ID: standing.ID, Name: standing.Name, Running: standing.Running,
	}
	system := preflight.ReadSystem()
	f.System, f.SystemID, f.SystemVersion, f.SystemLike = system.Name, system.ID, system.Version, strings.Join(system.Like, " ")
	f.MemoryBytes, f.DiskBytes = hostSize(w.cfg.DataDir)
	if f.Addresses, err = addresses(); err != nil {
		return nil, err
	}
	f.ClusterID, f.Servers, f.Advertise, f.Instance = standing.ClusterID, standing.Servers, w.cfg.ClusterAdvertise, instance()
	f.Installed, f.SettingsCurrent = isInstalled(), w.settingsCurrent() && len(w.overrides()) == 0
	f.ServiceCurrent = !systemd.Available() || w.unit().Enabled(ctx)
	f.BundleMissing, f.MissingPackages, f.NFSMissing = w.lacksBundle(), w.missingPackages(), w.lacksNFS(ctx)
	if !f.SettingsCurrent {
		f.Foreign, f.Changes = foreign(w.settingsFile()), slices.Compact(slices.Sorted(slices.Values(append(w.changes(), w.overrides()...))))
	}
	f.Stale = standing.Running && (stale(&standing.Holder, w.settingsFile()) || systemd.Available() && systemd.Of(ctx, standing.Holder.PID) != w.unit())
	if standing.Running {
		f.Outdated, f.Version, f.NewVersion = runsOtherBuild(standing.Holder.PID, "/proc/self/exe"), standing.Holder.Version, w.version
	}
	f.Roster, _ = w.readRoster() // without it, no member is removed
	w.addPeerFacts(f)
	if standing.Role == types.RoleServer && standing.Running {
		w.addServerFacts(ctx, f)
	}
	if w.request.Check || !standing.Running {
		f.Findings = daemon.Preflight(ctx, w.cfg)
	} else {
		f.Findings = checkChanges(ctx, w.cfg, f.Changes)
	}
	if !f.Installed && !w.request.Colocated {
		f.Findings = append(f.Findings, checkBinary(installer.BinaryPath)...)
	}
	f.Findings = slices.Concat(w.checkHostSettings(), w.checkRangeChange(ctx, f, &standing), w.checkNodeRemoval(ctx, f, &standing), f.Findings, w.checkStorage(f))
	return f, ctx.Err()
}

// checkChanges returns the failed checks of the changed settings, with which a running daemon would not start again.
func checkChanges(ctx context.Context, cfg *config.Config, changes []string) []preflight.Finding {
	var checks []string
	for _, setting := range changes {
		switch {
		case strings.HasSuffix(setting, "-addr"):
			checks = append(checks, "address "+setting)
		case strings.HasPrefix(setting, "tls-"):
			checks = append(checks, "certificate")
		}
	}
	if len(checks) == 0 {
		return nil
	}
	return slices.DeleteFunc(daemon.Preflight(ctx, cfg), func(f preflight.Finding) bool {
		return f.Level != preflight.LevelFail || !slices.Contains(checks, f.Check)
	})
}

// hostSize returns the host's memory, and the size of the file system that contains or will contain dir.
func hostSize(dir string) (memory, disk int64) {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		memory = int64(info.Totalram) * int64(info.Unit) //nolint:gosec // no host has 2^63 bytes
	}
	var st unix.Statfs_t
	for unix.Statfs(dir, &st) != nil && dir != "/" {
		dir = dir[:max(strings.LastIndexByte(dir, '/'), 1)]
	}
	return memory, int64(st.Blocks) * st.Bsize //nolint:gosec // no disk has 2^63 bytes
}

// guestLinks is the name prefix of the interfaces to sandboxes.
const guestLinks = "clo"

// addresses returns the host's own addresses.
func addresses() ([]netip.Prefix, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	var out []netip.Prefix
	for _, link := range links {
		if strings.HasPrefix(link.Name, guestLinks) {
			continue
		}
		all, err := link.Addrs()
		if err != nil {
			continue // the interface was just deleted
		}
		for _, a := range all {
			if p, err := netip.ParsePrefix(a.String()); err == nil && !p.Addr().IsLoopback() {
				out = append(out, p)
			}
		}
	}
	return out, nil
}

// addServerFacts adds the local server's facts. It adds nothing if the server does not respond.
func (w *worker) addServerFacts(ctx context.Context, f *installer.Facts) {
	own := w.client()
	defer own.Close()
	servers, err := addServers(ctx, own, f)
	if err != nil {
		return
	}
	st, err := own.GetStatus(ctx)
	if err != nil {
		return
	}
	f.Access = w.access(ctx, own, &st)
	nodes, _ := own.ListNodes(ctx) // the next run checks again
	f.Cordoned = slices.ContainsFunc(nodes, upgrade.HasCordoned)
	all, err := own.ListMembers(ctx)
	if err != nil {
		return // it accepts no members yet
	}
	for _, m := range slices.Concat(all, servers) {
		f.Members = append(f.Members, installer.Member{ID: m.ID, Name: m.Name, Role: m.Role, Installed: slices.Contains(f.Roster, m.Name)})
	}
}

// access returns how clients reach the server of this host.
func (w *worker) access(ctx context.Context, own *client.Client, st *client.Status) installer.Access {
	a := installer.Access{APIURL: st.APIURL, BrowserURL: st.APIURL, KeyFile: w.keyFile(), ClusterID: w.peer().ClusterID}
	_, err := os.Stat(a.KeyFile)
	a.NoKeyFile = err != nil
	if viaProxy := w.cfg.BrowserURL(); viaProxy != w.cfg.PublicAPIURL {
		a.BrowserURL = viaProxy
	}
	all, _ := own.ListCertificates(ctx) // a member has no list
	for _, c := range all.Certificates {
		if c.Role == "authority" {
			a.ClusterID = c.Name
		}
	}
	return a
}

// keyFile is the path of the admin key that the server's first start created.
func (w *worker) keyFile() string { return filepath.Join(w.cfg.DataDir, "admin.key") }

// isInstalled reports whether the installed binary is this one.
func isInstalled() bool {
	self, err := os.Executable()
	if err != nil {
		return false
	}
	ours, err1 := os.Stat(self)
	theirs, err2 := os.Stat(installer.BinaryPath)
	return err1 == nil && err2 == nil && os.SameFile(ours, theirs) // the caller has compared the contents
}

func (w *worker) settingsCurrent() bool {
	text, err := os.ReadFile(w.settingsFile())
	return err == nil && string(text) == w.request.Settings
}

// changes returns the names of the settings whose desired values differ from the settings file.
func (w *worker) changes() []string {
	text, err := os.ReadFile(w.settingsFile())
	if err != nil {
		return nil
	}
	var here, wanted map[string]any
	if yaml.Unmarshal(text, &here) != nil || yaml.Unmarshal([]byte(w.request.Settings), &wanted) != nil {
		return nil
	}
	var out []string
	for key := range wanted {
		if _, known := here[key]; !known {
			out = append(out, key)
		}
	}
	for key, value := range here {
		if fmt.Sprint(value) != fmt.Sprint(wanted[key]) {
			out = append(out, key)
		}
	}
	slices.Sort(out)
	return out
}

// foreign returns the path of the settings file if the installer did not write it and it sets anything.
func foreign(settingsFile string) string {
	text, err := os.ReadFile(settingsFile) //nolint:gosec // one of two files of ours
	if err != nil || strings.HasPrefix(string(text), installer.Mark) {
		return ""
	}
	var keys map[string]any
	if yaml.Unmarshal(text, &keys) == nil && len(keys) == 0 { // the package's example, which has only comments
		return ""
	}
	return settingsFile
}

// stale reports whether a daemon runs another build than the installed one, or started before its settings were written.
func stale(h *datadir.Holder, settingsFile string) bool {
	if runsOtherBuild(h.PID, installer.BinaryPath) {
		return true
	}
	written, err := os.Stat(settingsFile)
	return err == nil && written.ModTime().Truncate(time.Second).After(h.Since)
}

// dialTimeout is how long to retry connecting to other hosts, which are already listening.
const dialTimeout = 5 * time.Second

// takenPorts reports the ports of the host's role that another process uses.
func (w *worker) takenPorts(ctx context.Context) []preflight.Finding {
	var wanted []preflight.Listener
	for _, l := range []preflight.Listener{{Setting: "cluster-addr", Addr: w.cfg.ClusterAddr}, {Setting: "node-addr", Addr: w.cfg.NodeAddr}, {Setting: "store-addr", Addr: w.cfg.StoreAddr}} {
		if _, port, err := net.SplitHostPort(l.Addr); err == nil && slices.Contains(w.request.Listen, port) {
			wanted = append(wanted, l)
		}
	}
	own, running := datadir.HolderOf(w.cfg.DataDir)
	if !running {
		own.PID = 0
	}
	return slices.DeleteFunc(preflight.CheckListeners(ctx, wanted, own.PID), func(f preflight.Finding) bool { return f.Level == preflight.LevelOK })
}

// tryPorts listens, dials the other hosts, and returns the unreachable ones. The first line of input signals that all hosts are listening,
// and the second that all have dialed.
func (w *worker) tryPorts(ctx context.Context) ([]string, error) {
	for _, port := range w.request.Listen {
		l, err := (&net.ListenConfig{}).Listen(ctx, "tcp", ":"+port)
		if err != nil {
			continue // the daemon has the port and also accepts; takenPorts reports other processes
		}
		defer func() { _ = l.Close() }()
		go accept(l)
	}
	w.progress(installer.PortsOpen)
	if _, err := w.in.ReadByte(); err != nil {
		return nil, fmt.Errorf("wait for the other hosts: %w", err)
	}
	silent := make(chan string, len(w.request.Dial))
	for _, address := range w.request.Dial {
		go func() {
			if !reachable(ctx, address) {
				silent <- address
				return
			}
			silent <- ""
		}()
	}
	var out []string
	for range w.request.Dial {
		if address := <-silent; address != "" {
			out = append(out, address)
		}
	}
	w.progress(installer.PortsTried)
	if _, err := w.in.ReadByte(); err != nil {
		return nil, fmt.Errorf("wait for the other hosts: %w", err)
	}
	return out, nil
}

func accept(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		_ = c.Close() // the connection was the test
	}
}

// reachable reports whether an address accepts a connection within dialTimeout.
func reachable(ctx context.Context, address string) bool {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		c, err := (&net.Dialer{}).DialContext(ctx, "tcp", address)
		if err == nil {
			_ = c.Close()
			return true
		}
		select {
		case <-ctx.Done():
			return false
		case <-tick.C:
		}
	}
}
