//go:build linux

package cluster

import (
	"context"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/cli/daemoncmd"
	"github.com/cloister-dev/cloister/internal/cli/install"
	"github.com/cloister-dev/cloister/internal/daemon"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/smoke"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func (cc clusterCommands) doctorCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "doctor",
		Short: "Check whether this host can run sandboxes",
		Long: "Check the kernel, cgroups, namespaces, nftables, disk, memory, ports and address ranges.\n\n" +
			"Each problem is listed with its fix. The exit code is 1 if a problem prevents sandboxes from\n" +
			"running.",
		Example: "  sudo cloister doctor\n" +
			"  cloister doctor -i hosts.ini",
		Args: command.Exactly(0, "no arguments"),
	}
	config.Flags(c.Flags())
	remote := install.NewCheck(cc.App, c)
	c.RunE = func(c *cobra.Command, _ []string) error {
		if remote.Requested() {
			return remote.Run(c)
		}
		cfg, at, err := daemoncmd.LoadSettings(cc.App, c.Flags())
		if err != nil {
			return err
		}
		findings := slices.Concat(daemon.Preflight(c.Context(), cfg), roomFindings(c.Context(), cfg), certificateFindings(c.Context(), cfg.DataDir), addressFindings(c.Context(), cfg.DataDir),
			serverFindings(c.Context(), cfg.DataDir), approvalFindings(cfg), backupFindings(c.Context(), cfg.DataDir), shutdownFindings(c.Context(), cfg.DataDir))
		if ignored := (config.Host{}).IgnoredVariables(); len(ignored) > 0 && at.Unit == config.MainUnit {
			findings = append(findings, preflight.Finding{
				Check: "variables", Level: preflight.LevelWarn, Detail: strings.Join(ignored, "; "), Remedy: "correct " + config.VariablesFile,
			})
		}
		if err := cc.Print(findings, func(w io.Writer) {
			command.FindingRows(w, findings)
		}); err != nil {
			return err
		}
		if preflight.Worst(findings) == preflight.LevelFail {
			return command.ErrFindings
		}
		return nil
	}
	return c
}

// roomFindings reports how many sandboxes fit: as status does if the daemon responds, and otherwise by the settings.
func roomFindings(ctx context.Context, cfg *config.Config) []preflight.Finding {
	own := client.NewLocal(datadir.SocketPath(cfg.DataDir))
	defer own.Close()
	f := preflight.Finding{Check: "room", Level: preflight.LevelOK}
	st, err := own.GetStatus(ctx)
	if err != nil {
		f.Detail = "on an empty node, "
		st.Room, _ = daemon.PlannedRoom(cfg) // the checks of the memory and the disk report the cause
	}
	if st.Room == nil {
		return nil
	}
	if f.Detail += roomText(st.Room); st.Room.Sandboxes == 0 && st.Room.LimitedBy != "" {
		f.Level, f.Remedy = preflight.LevelWarn, "kill or pause sandboxes, add a node, or change "+st.Room.LimitedBy
	}
	return []preflight.Finding{f}
}

// addressFindings returns a finding if overlay-range is nearly full. It returns nil unless a local server reports that.
func addressFindings(ctx context.Context, dataDir string) []preflight.Finding {
	own := client.NewLocal(filepath.Join(dataDir, "cloister.sock"))
	defer own.Close()
	m, err := own.GetLocalHost(ctx)
	if err != nil || m.Addresses.Filling == "" {
		return nil
	}
	detail, remedy, _ := strings.Cut(m.Addresses.Filling, "; ")
	return []preflight.Finding{{Check: "networks", Level: preflight.LevelWarn, Detail: detail, Remedy: remedy}}
}

// shutdownFindings reports what a shutdown of the host would lose. It returns nil unless a local node responds.
func shutdownFindings(ctx context.Context, dataDir string) (out []preflight.Finding) {
	own := client.NewLocal(datadir.SocketPath(dataDir))
	defer own.Close()
	s, err := own.GetShutdown(ctx)
	if err == nil && len(s.Problems) == 0 {
		return []preflight.Finding{{Check: "shutdown", Level: preflight.LevelOK, Detail: "a shutdown has the time and the disk space to save the running sandboxes"}}
	}
	for _, p := range s.Problems {
		out = append(out, preflight.Finding{Check: p.Check, Level: preflight.LevelWarn, Detail: p.Detail, Remedy: p.Remedy})
	}
	return out
}

// backupFindings reports the last backup and a pending restore. It returns nil unless a local server responds.
func backupFindings(ctx context.Context, dataDir string) []preflight.Finding {
	own := client.NewLocal(filepath.Join(dataDir, "cloister.sock"))
	defer own.Close()
	st, err := own.GetStatus(ctx)
	if err != nil || st.Backup == nil {
		return nil
	}
	f := preflight.Finding{Check: "backup", Level: preflight.LevelOK, Detail: "last backup " + command.Ago(st.Backup.CreatedAt)}
	switch gap, remedy := backupGap(st.Backup); {
	case st.RestorePending:
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, "a restore is pending, so sandboxes of lost nodes are not recovered", "run `cloister restore finish`"
	case st.Backup.Error != "":
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, "scheduled backups fail: "+st.Backup.Error, "check backup-to, and run `cloister backup create`"
	case st.Backup.CreatedAt.IsZero():
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, "the server has no backup", "set backup-to, or run `cloister backup create`"
	case gap != "":
		f.Level, f.Detail, f.Remedy = preflight.LevelWarn, f.Detail+", but "+gap, remedy
	}
	return []preflight.Finding{f}
}

// serverFindings reports the state of several servers. It returns nil unless this host is one of them, and responds or has a damaged replica.
func serverFindings(ctx context.Context, dataDir string) []preflight.Finding {
	own := client.NewLocal(datadir.SocketPath(dataDir))
	defer own.Close()
	all, err := own.ListServers(ctx)
	if cause := store.Damage(datadir.StoreDir(dataDir)); err != nil && cause != "" {
		return []preflight.Finding{{Check: "store", Level: preflight.LevelFail, Detail: cause, Remedy: store.RepairAdvice}}
	}
	if err != nil || len(all.Servers) < 2 {
		return nil
	}
	out := []preflight.Finding{{Check: "servers", Level: preflight.LevelOK, Detail: serverSummary(all)}}
	for _, warning := range all.Warnings {
		detail, remedy, _ := strings.Cut(warning, ": ")
		out = append(out, preflight.Finding{Check: "servers", Level: preflight.LevelWarn, Detail: detail, Remedy: remedy})
	}
	if len(out) > 1 {
		out[0].Level = preflight.LevelWarn
	}
	return out
}

// approvalFindings recommends approve-servers on a server. It warns if the cluster has several.
func approvalFindings(cfg *config.Config) []preflight.Finding {
	if cfg.ApproveServers || !datadir.IsServer(cfg.DataDir) {
		return nil
	}
	f := preflight.Finding{
		Check: "new servers", Level: preflight.LevelOK, Detail: "a launch token can add a server, which receives all secrets",
		Remedy: "set approve-servers: true on all servers",
	}
	if store.IsReplicated(datadir.StoreDir(cfg.DataDir)) {
		f.Level = preflight.LevelWarn
	}
	return []preflight.Finding{f}
}

// certificateFindings returns findings about the ACME certificate and overdue internal ones. It returns nil if no daemon is running.
func certificateFindings(ctx context.Context, dataDir string) []preflight.Finding {
	own := client.NewLocal(filepath.Join(dataDir, "cloister.sock"))
	defer own.Close()
	st, err := own.GetStatus(ctx)
	if err != nil {
		return nil
	}
	if st.Member != nil {
		if late := overdueRenewal(st.Member); late != "" {
			return []preflight.Finding{{Check: "membership", Level: preflight.LevelWarn, Detail: "this host's certificate " + command.Expiry(st.Member.CertificateExpiresAt), Remedy: late[len(", and "):]}}
		}
		return nil
	}
	all, err := own.ListCertificates(ctx)
	if err != nil {
		return nil
	}
	var out []preflight.Finding
	if all.Public != nil && all.Public.Source == "acme" { // the preflight checks this host's tls-cert
		out = append(out, smoke.EvalCertificate(all.Public, preflight.LevelFail))
	}
	for _, one := range all.Certificates {
		if one.Warning != "" {
			out = append(out, preflight.Finding{
				Check: "membership", Level: preflight.LevelWarn, Detail: "the certificate of " + one.Role + " " + one.Name + " " + one.Warning, Remedy: "`cloister cert ls` lists all of them",
			})
		}
	}
	return out
}
