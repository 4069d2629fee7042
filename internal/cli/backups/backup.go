package backups

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

func (bc commands) backupCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "backup",
		Short: "Create, list and verify backups of the server",
		Long: "Create, list and verify backups of the server.\n\n" +
			"A backup has the server's records, secrets, settings, events and audit log. On a single server,\n" +
			"it also has the data of that host's node. Set backup-to for scheduled backups.",
		Example: "  sudo cloister backup create /mnt/backups/\n  sudo cloister backup ls",
	}, bc.createCommand(), bc.listCommand(), bc.verifyCommand())
}

// created is the output of `backup create`.
type created struct {
	Location string `json:"location"`
	Bytes    int64  `json:"bytes"`
	// Node is set if the backup has the node's data.
	Node *client.NodeBackup `json:"node,omitempty"`
}

func (bc commands) createCommand() *cobra.Command {
	var req client.OpenBackupRequest
	c := withSettings(&cobra.Command{
		Use:   "create [FILE | DIRECTORY/ | s3://BUCKET/PREFIX | -]",
		Short: "Back up the running server",
		Long: "Back up the running server to an encrypted file. Run this as root on the server.\n\n" +
			"On a single server with a node, the backup includes this host's templates, snapshots, paused\n" +
			"sandboxes, volumes and VM disks. Sandboxes that write to a volume, and running VMs, are frozen while\n" +
			"their data is copied. The command prints what the backup omits.\n\n" +
			"The default location is backup-to. The command prompts for a passphrase unless the settings have one.",
		Example: "  sudo cloister backup create /mnt/backups/\n" +
			"  sudo cloister backup create s3://backups/cloister --s3-endpoint https://s3.example.com --images",
		Args: optionalArg,
	})
	c.Flags().BoolVar(&req.All, "all", false, "include the data of this host's node, and the files of VM disk images; default: backup-all, on a single server with a node")
	c.Flags().BoolVar(&req.Images, "images", false, "include the files of VM disk images; default: backup-images")
	c.RunE = func(c *cobra.Command, args []string) error {
		t, err := bc.target(c, args)
		if err != nil {
			return err
		}
		if !c.Flags().Changed("images") {
			req.Images = t.cfg.BackupImages
		}
		if !c.Flags().Changed("all") {
			req.All = t.cfg.BackupAll && hasNode(c.Context(), t.cfg.DataDir)
		}
		out, err := bc.create(c.Context(), t, req)
		if err != nil {
			return err
		}
		defer bc.Notes(leftOut(req))
		if t.location == nil {
			return nil
		}
		return bc.Print(out, func(w io.Writer) {
			command.Row(w, fmt.Sprintf("created %s (%s)", out.Location, command.Size(out.Bytes)))
		})
	}
	return c
}

// leftOut describes what a backup lacks.
func leftOut(req client.OpenBackupRequest) string {
	if req.All {
		return "not included: running sandboxes since their last recovery point, the memory of running VMs, volumes outside the data directory, and the data of other nodes"
	}
	images := "VM images, "
	if req.Images {
		images = ""
	}
	return "not included: " + images + backup.NodeContent
}

// hasNode reports whether the running server can back up its host whole. The backup itself reports a server that does not respond.
func hasNode(ctx context.Context, dataDir string) bool {
	api := client.NewLocal(datadir.SocketPath(dataDir))
	defer api.Close()
	st, err := api.GetStatus(ctx)
	return err == nil && st.Backup != nil && st.Backup.Node != nil
}

func (bc commands) create(ctx context.Context, t *target, req client.OpenBackupRequest) (created, error) {
	if out, ok := bc.Out.(*os.File); t.location == nil && ok && term.IsTerminal(int(out.Fd())) {
		return created{}, &command.UsageError{Err: errors.New("standard output is a terminal: redirect it, or name a file")}
	}
	if _, err := os.ReadDir(t.cfg.DataDir); errors.Is(err, os.ErrPermission) {
		return created{}, errdefs.Deniedf("a backup contains all secrets of the cluster: run the command with sudo")
	}
	if _, runs := datadir.HolderOf(t.cfg.DataDir); !runs {
		return created{}, &command.StateError{Err: fmt.Errorf("no daemon is running on %s: start it, or run the command on the server", t.cfg.DataDir)}
	}
	passphrase, err := bc.passphrase(ctx, t.cfg, true)
	if err != nil {
		return created{}, err
	}
	api := client.NewLocal(datadir.SocketPath(t.cfg.DataDir))
	defer api.Close()
	req.Passphrase = passphrase
	content, err := api.OpenBackup(ctx, req)
	if err != nil {
		return created{}, err
	}
	defer func() { _ = content.Close() }() // read-only
	out, err := bc.store(ctx, t, content, req)
	if err != nil {
		return created{}, err
	}
	record := client.RecordBackupRequest{Location: out.Location}
	if hasNode(ctx, t.cfg.DataDir) { // 0.4 does not know the field
		record.Node = out.Node
	}
	return out, api.RecordBackup(ctx, record)
}

// store writes a new backup to its target.
func (bc commands) store(ctx context.Context, t *target, content io.Reader, req client.OpenBackupRequest) (_ created, err error) {
	out, start := created{Location: "standard output"}, &head{}
	write := func(w io.Writer) (err error) {
		out.Bytes, err = io.Copy(w, io.TeeReader(content, start))
		return err
	}
	if t.location == nil {
		err = write(bc.Out)
	} else {
		if t.name == "" {
			if t.name = backup.Name(time.Now()); req.All {
				t.name = backup.WholeName(t.name)
			}
		}
		out.Location = t.location.Path(t.name)
		err = t.location.Put(ctx, t.name, write)
	}
	if err != nil {
		return created{}, fmt.Errorf("store the backup: %w", err)
	}
	if req.All {
		out.Node, err = bc.describeNode(ctx, start, req.Passphrase)
	}
	return out, err
}

func (bc commands) listCommand() *cobra.Command {
	return withSettings(&cobra.Command{
		Use:     "ls [DIRECTORY | s3://BUCKET/PREFIX]",
		Aliases: []string{"list"},
		Short:   "List the backups in a directory or bucket",
		Long:    "List the backups with generated names, oldest first. The default location is backup-to.",
		Example: "  sudo cloister backup ls\n  cloister backup ls /mnt/backups",
		Args:    optionalArg,
		RunE: func(c *cobra.Command, args []string) error {
			t, err := bc.target(c, args)
			if err != nil {
				return err
			}
			if t.location == nil || t.name != "" {
				return &command.UsageError{Err: fmt.Errorf("%s is not a directory or a prefix in a bucket", args[0])}
			}
			all, err := t.location.List(c.Context())
			if err != nil {
				return err
			}
			return bc.Print(all, func(w io.Writer) {
				command.Row(w, "NAME", "CREATED", "SIZE", "TYPE", "CONTENT")
				for _, f := range all {
					kind, content := "manual", "server"
					if f.All {
						content = "whole host"
					}
					if f.ScheduledBy != "" {
						kind = "scheduled"
					}
					command.Row(w, f.Name, command.Ago(f.CreatedAt), command.Size(f.Bytes), kind, content)
				}
			})
		},
	})
}

func (bc commands) verifyCommand() *cobra.Command {
	return withSettings(&cobra.Command{
		Use:   "verify [FILE | DIRECTORY | s3://BUCKET/PREFIX | -]",
		Short: "Check that a backup can be restored",
		Long: "Restore a backup to a temporary directory, check its records, secrets, events and audit log, and delete\n" +
			"the copy. The command opens no port and needs no daemon.\n\n" +
			"For a directory or a prefix, it checks the newest backup. The default location is backup-to.",
		Example: "  sudo cloister backup verify\n  cloister backup verify cloister.tar.zst.age --backup-passphrase-file passphrase.txt",
		Args:    optionalArg,
		RunE: func(c *cobra.Command, args []string) error {
			t, err := bc.target(c, args)
			if err != nil {
				return err
			}
			return bc.read(c.Context(), t, func(a *backup.Archive) error {
				contents, err := a.Verify(c.Context())
				if err != nil {
					return err
				}
				return bc.Print(contents, func(w io.Writer) {
					contentRows(w, &contents)
					command.Row(w, "result", "the backup can be restored")
				})
			})
		},
	})
}

func contentRows(w io.Writer, c *backup.Contents) {
	command.Row(w, "cluster", command.ShortID(c.ClusterID))
	if !c.CreatedAt.IsZero() {
		command.Row(w, "created", fmt.Sprintf("%s on %s, version %s", command.Ago(c.CreatedAt), c.Host, c.Version))
	}
	command.Row(w, "records", fmt.Sprintf("keys: %d, servers: %d, joined nodes and proxies: %d, templates and snapshots: %d, volumes: %d, VMs: %d",
		c.Keys, c.Servers, c.Members, c.Templates, c.Volumes, c.VMs))
	if c.Node != nil {
		command.Row(w, "node data", "templates, snapshots, paused sandboxes, volumes and VM disks: up to "+command.Size(c.Node.Bytes))
		for _, volume := range c.Node.Omitted {
			command.Row(w, "warning", "the backup lacks "+command.OneLine(volume))
		}
	} else {
		command.Row(w, "not included", backup.NodeContent)
	}
	if len(c.MissingImages) > 0 {
		command.Row(w, "warning", "the files of these VM disk images are not included: "+strings.Join(c.MissingImages, ", "))
	}
	if c.AuditProblems > 0 {
		command.Row(w, "warning", "the audit log was modified before the backup; see `cloister audit verify`")
	}
}
