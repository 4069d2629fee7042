package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/node/volume/netfs"
	"github.com/cloister-dev/cloister/internal/node/volume/nfsserver"
)

// NFSUnit runs the NFS server of nfs_server_enable.
const NFSUnit systemd.Unit = "cloister-nfs.service"

const nfsUnitFile = unitDir + string(NFSUnit)

// nfsDir contains the NFS server's volumes and state. It is outside the data directory, which a restore replaces.
func (w *worker) nfsDir() string { return w.cfg.DataDir + "-nfs" }

// missingPackages returns the packages that the storage classes need and the host lacks.
func (w *worker) missingPackages() []string {
	var out []string
	redHat := preflight.ReadSystem().RedHat()
	for _, c := range netfs.Clients() {
		if slices.Contains(w.request.Storage.Drivers, string(c.Driver)) && !c.Installed() {
			out = append(out, c.Package(redHat))
		}
	}
	if w.request.Storage.ServesNFS && !nfsserver.Installed() {
		out = append(out, nfsserver.Packages()...)
	}
	return slices.Compact(out)
}

// checkStorage returns what prevents the storage classes from working safely on this host.
func (w *worker) checkStorage(f *installer.Facts) []preflight.Finding {
	var out []preflight.Finding
	fail := func(check, detail, remedy string) {
		out = append(out, preflight.Finding{Check: check, Level: preflight.LevelFail, Detail: detail, Remedy: remedy})
	}
	s := &w.request.Storage
	if len(f.MissingPackages) > 0 && s.Offline && !f.BundleMissing {
		fail("packages", "the storage classes need "+strings.Join(f.MissingPackages, ", "), "add them to the bundle with `bundle create --package`, or install them")
	}
	for _, driver := range s.Drivers {
		if found, lacks := preflight.MissingKernelClient(driver, true); lacks && !slices.Contains(f.Findings, found) && !slices.Contains(out, found) {
			out = append(out, found)
		}
	}
	if s.ServesNFS && !systemd.Available() {
		fail("nfs server", "nfs_server_enable needs systemd", "run your own NFS server, and set nfs_client_enable")
	}
	denied := func(p netip.Prefix) bool { return p.Contains(s.NFSAddress) }
	if s.NFSAddress.IsValid() && len(s.Drivers) > 0 && !slices.ContainsFunc(w.cfg.DeniedRanges(), denied) {
		fail("nfs access", fmt.Sprintf("sandboxes can reach the NFS server at %s, and so the files of all volumes", s.NFSAddress),
			"give the server a private ip=, or add its address to network-deny in the file given with --config")
	}
	return out
}

// installPackages installs the missing packages. It updates the package lists only after a failure.
func (w *worker) installPackages(ctx context.Context) error {
	names := w.missingPackages()
	if len(names) == 0 {
		return nil // a bundle had them
	}
	if w.request.Storage.Offline {
		return fmt.Errorf("the bundle lacks %s", strings.Join(names, ", "))
	}
	if err := w.writeNFSUnit(); err != nil {
		return err
	}
	run := func(args ...string) error {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...) //nolint:gosec // the package manager and constant names
		cmd.Env = append(cmd.Environ(), "DEBIAN_FRONTEND=noninteractive")
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, strings.TrimSpace(string(out[max(0, len(out)-1000):])))
		}
		return nil
	}
	if preflight.ReadSystem().RedHat() {
		return run(append([]string{"dnf", "install", "--assumeyes"}, names...)...)
	}
	apt := append([]string{"apt-get", "-o", "DPkg::Lock::Timeout=300", "install", "--yes", "--no-install-recommends"}, names...)
	if run(apt...) == nil {
		return nil
	}
	_ = run("apt-get", "update") // the next command reports what is still missing
	return run(apt...)
}

// foreignNFS reports whether the operator runs an NFS server: the port is open, and no installation has written NFSUnit.
func foreignNFS(ctx context.Context) bool {
	if _, err := os.Stat(nfsUnitFile); err == nil {
		return false
	}
	c, err := (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", "127.0.0.1:"+strconv.Itoa(nfsserver.Port))
	if err != nil {
		return false
	}
	_ = c.Close() // the connection was the test
	return true
}

var nfsClientsFlag = regexp.MustCompile(`--clients=(\S+)`)

// nfsUnitText returns the desired unit. If the installer has not seen all nodes, the clients of the current unit remain.
func (w *worker) nfsUnitText() string {
	s := &w.request.Storage
	clients := []string{s.NFSAddress.String()}
	for _, a := range s.NFSClients {
		clients = append(clients, a.String())
	}
	current, _ := os.ReadFile(nfsUnitFile) // missing at first
	if m := nfsClientsFlag.FindSubmatch(current); m != nil && !s.AllNFSClients {
		clients = append(clients, strings.Split(string(m[1]), ",")...)
	}
	slices.Sort(clients)
	quote := func(name string) string {
		return strings.NewReplacer("%", "%%", "$", "$$").Replace(strconv.Quote(filepath.Join(w.nfsDir(), name)))
	}
	return fmt.Sprintf(`[Unit]
Description=NFS server for Cloister volumes
Wants=network-online.target
After=network-online.target
Conflicts=nfs-ganesha.service

[Service]
Type=notify
ExecStart=cloister volume serve-nfs %s --state-dir %s --listen=%s --clients=%s
KillMode=mixed
Restart=always
RestartSec=2

[Install]
WantedBy=multi-user.target
`, quote("volumes"), quote("state"), s.NFSAddress, strings.Join(slices.Compact(clients), ","))
}

// lacksNFS reports whether the NFS service has to be installed, changed or started.
func (w *worker) lacksNFS(ctx context.Context) bool {
	if !w.request.Storage.ServesNFS {
		return false
	}
	current, _ := os.ReadFile(nfsUnitFile) // missing at first
	return string(current) != w.nfsUnitText() || !NFSUnit.Enabled(ctx) || NFSUnit.Property(ctx, "ActiveState") != "active"
}

// writeNFSUnit runs before the packages are installed, so that an interrupted installation does not mistake the distribution's server for
// the operator's.
func (w *worker) writeNFSUnit() error {
	if !w.request.Storage.ServesNFS {
		return nil
	}
	return w.write(nfsUnitFile, w.nfsUnitText(), 0o644)
}

func (w *worker) startNFS(ctx context.Context) error {
	err := errors.Join(os.MkdirAll(filepath.Join(w.nfsDir(), "volumes"), 0o700), w.writeNFSUnit())
	if err != nil {
		return err
	}
	if err := systemd.Unit("nfs-ganesha.service").Remove(ctx); err != nil { // its package enables it
		return err
	}
	cursor := systemd.Cursor(ctx)
	if err := errors.Join(systemd.Systemctl(ctx, "daemon-reload"), NFSUnit.Do(ctx, "enable"), NFSUnit.Do(ctx, "restart")); err != nil {
		return fmt.Errorf("%w\n%s", err, NFSUnit.Log(ctx, cursor))
	}
	return nil
}
