package vms

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) resize() *cobra.Command {
	cpus, memory, disk := 0, "", ""
	c := &cobra.Command{
		Use:               "resize NAME",
		Short:             "Change the CPUs, memory or disk size of a stopped VM",
		Example:           "  cloister vm resize web --cpus 4 --memory 8GiB",
		Args:              command.Exactly(1, "one VM"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			req := client.UpdateVMRequest{}
			if cpus != 0 {
				req.CPUs = &cpus
			}
			for _, s := range []struct {
				name, text string
				to         **int64
			}{{"memory", memory, &req.MemoryBytes}, {"disk", disk, &req.DiskBytes}} {
				size, err := command.ParseSize(s.name, s.text)
				if err != nil {
					return err
				}
				if size != 0 {
					*s.to = &size
				}
			}
			if req == (client.UpdateVMRequest{}) {
				return &command.UsageError{Err: errors.New("vm resize: --cpus, --memory or --disk is required")}
			}
			return vc.update(c.Context(), args[0], req)
		},
	}
	c.Flags().IntVar(&cpus, "cpus", 0, "`number` of vCPUs")
	c.Flags().StringVar(&memory, "memory", "", "memory `size`, such as 4GiB")
	c.Flags().StringVar(&disk, "disk", "", "disk `size`, such as 40GiB; a disk cannot shrink")
	return c
}

func (vc commands) snapshot() *cobra.Command {
	return vc.onSnapshot("snapshot", "Snapshot the disk of a running or stopped VM", func(ctx context.Context, cn *clientconn.Conn, vm, name string) (client.VM, error) {
		return cn.API.SnapshotVM(ctx, vm, name)
	})
}

func (vc commands) rollback() *cobra.Command {
	return vc.onSnapshot("rollback", "Restore a stopped VM's disk to a snapshot, discarding later changes", func(ctx context.Context, cn *clientconn.Conn, vm, name string) (client.VM, error) {
		return cn.API.RollbackVM(ctx, vm, name)
	})
}

func (vc commands) forget() *cobra.Command {
	return vc.onSnapshot("forget", "Delete a snapshot of a VM", func(ctx context.Context, cn *clientconn.Conn, vm, name string) (client.VM, error) {
		return cn.API.DeleteVMSnapshot(ctx, vm, name)
	})
}

// onSnapshot returns a command that acts on one snapshot of a VM.
func (vc commands) onSnapshot(verb, short string, do func(ctx context.Context, cn *clientconn.Conn, vm, name string) (client.VM, error)) *cobra.Command {
	return &cobra.Command{
		Use:               verb + " NAME SNAPSHOT",
		Short:             short,
		Example:           "  cloister vm " + verb + " web before-upgrade",
		Args:              command.Exactly(2, "a VM and a snapshot's name"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			v, err := do(c.Context(), cn, args[0], args[1])
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(v, func(w io.Writer) { command.Row(w, args[1]) })
		},
	}
}

func (vc commands) export() *cobra.Command {
	return &cobra.Command{
		Use:               "export NAME FILE",
		Short:             "Save the disk of a stopped VM as a qcow2 file",
		Long:              "Save the disk of a stopped VM as a qcow2 file, without snapshots.\n\n`cloister image add` imports the file in any cluster.",
		Example:           "  cloister vm export web web.qcow2",
		Args:              command.Exactly(2, "a VM and a file; - is standard output"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			return vc.downloadDisk(args[1], func(cn *clientconn.Conn) (io.ReadCloser, error) { return cn.API.ExportVM(c.Context(), args[0]) })
		},
	}
}

// downloadDisk is Download, but rejects a file name that promises another disk format.
func (vc commands) downloadDisk(file string, open func(*clientconn.Conn) (io.ReadCloser, error)) error {
	formats := map[string]string{".vmdk": "vmdk", ".ova": "vmdk", ".vdi": "vdi", ".vhd": "vpc", ".vhdx": "vhdx", ".raw": "raw"}
	if format := formats[strings.ToLower(filepath.Ext(file))]; format != "" {
		return &command.UsageError{Err: fmt.Errorf("%s: disks are exported as qcow2; export to a .qcow2 file, then run `qemu-img convert -O %s`", file, format)}
	}
	return vc.Download(file, open)
}

func (vc commands) iso() *cobra.Command {
	return &cobra.Command{
		Use:               "iso NAME [IMAGE...]",
		Short:             "Replace the ISO images of a stopped VM, or eject them",
		Example:           "  cloister vm iso desktop drivers\n  cloister vm iso desktop",
		Args:              command.OneOrMore("arguments: a VM, then up to two images"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			return vc.update(c.Context(), args[0], client.UpdateVMRequest{ISOs: new(args[1:])})
		},
	}
}

func (vc commands) protect() *cobra.Command {
	return &cobra.Command{
		Use:               "protect NAME on|off",
		Short:             "Set whether a VM is protected from deletion and rollback",
		Example:           "  cloister vm protect web on",
		Args:              command.Exactly(2, "a VM, and on or off"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			if args[1] != "on" && args[1] != "off" {
				return &command.UsageError{Err: fmt.Errorf("protect %q: must be on or off", args[1])}
			}
			return vc.update(c.Context(), args[0], client.UpdateVMRequest{Protected: new(args[1] == "on")})
		},
	}
}
