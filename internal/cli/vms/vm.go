package vms

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) create() *cobra.Command {
	req, memory, disk, network, metadata, first := client.CreateVMRequest{}, "", "", "", []string{}, firstBoot{}
	c := &cobra.Command{
		Use:   "create NAME --image IMAGE | --iso IMAGE",
		Short: "Create and start a VM",
		Example: "  cloister vm create web --image debian\n" +
			"  cloister vm create web --image debian --memory 4GiB --ssh-key ~/.ssh/id_ed25519.pub --wait\n" +
			"  cloister vm create desktop --iso installer --disk 64GiB --firmware uefi --tpm",
		Args: cobra.MatchAll(command.Exactly(1, "a name such as web"), requireSource),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			req.Name = args[0]
			if req.MemoryBytes, err = command.ParseSize("memory", memory); err != nil {
				return err
			}
			if req.DiskBytes, err = command.ParseSize("disk", disk); err != nil {
				return err
			}
			if network != "" {
				metadata = append(metadata, "cloister.dev/network="+network)
			}
			if req.Metadata, err = command.ParsePairs("metadata", metadata); err != nil {
				return err
			}
			if req.SSHKeys, req.UserData, err = first.read(vc.Err); err != nil {
				return err
			}
			v, err := cn.API.CreateVM(c.Context(), req)
			if err != nil {
				return cn.Check(err)
			}
			if v.Accel == "tcg" {
				vc.Notes("warning: VM " + v.Name + ": " + command.EmulationWarning)
			}
			if v.Password != "" && vc.Output == command.FormatTable {
				_, _ = fmt.Fprintf(vc.Err, "user %s, password %s: shown only once; valid from the first boot if the image has cloud-init\n", v.User, v.Password)
			}
			return vc.Print(v, func(w io.Writer) { command.Row(w, v.Name) })
		},
	}
	f := c.Flags()
	vc.hardwareVars(c, &req)
	f.StringVar(&memory, "memory", "", "memory `size`, such as 4GiB (default 2GiB)")
	f.StringVar(&disk, "disk", "", "disk `size`, such as 40GiB (default: 10GiB, or the image's size if larger)")
	f.StringVar(&req.Node, "node", "", "`node` to create the VM on, by name or ID (default: chosen by the scheduler)")
	f.StringVar(&network, "network", "", "private `network` to join")
	placementVar(f, &req.Placement)
	f.BoolVar(&req.AutoStart, "autostart", false, "start the VM whenever its host boots, also after a power failure")
	f.BoolVar(&req.Off, "off", false, "do not start the VM")
	f.BoolVar(&req.ClosedPorts, "closed-ports", false, "require the traffic token (see 'vm show') to reach the VM's ports through the proxy")
	f.StringVar(&req.User, "user", "", "`name` of the user to create at first boot (default \"user\")")
	f.StringArrayVar(&first.keys, "ssh-key", nil, "`file` of SSH public keys to authorize, such as ~/.ssh/id_ed25519.pub (repeatable)")
	f.BoolVar(&req.NoPassword, "no-password", false, "set no password; allow only SSH keys")
	f.StringVar(&first.userData, "user-data", "", "cloud-init user data `file`; takes precedence over the other flags")
	f.StringArrayVar(&metadata, "metadata", nil, "placement metadata, as `KEY=VALUE`, as for sandboxes (repeatable)")
	return command.WithEgress(c, &req.Egress)
}

func requireSource(c *cobra.Command, _ []string) error {
	if !c.Flags().Changed("image") && !c.Flags().Changed("iso") {
		return &command.UsageError{Err: errors.New("missing required flag --image or --iso")}
	}
	return nil
}

func (vc commands) hardwareVars(c *cobra.Command, req *client.CreateVMRequest) {
	f := c.Flags()
	f.StringVar(&req.Image, "image", "", "`image` to create the disk from; see `cloister image ls`")
	f.StringArrayVar(&req.ISOs, "iso", nil, "ISO `image` for a CD drive, up to twice; without --image, the disk is blank")
	for _, name := range []string{"image", "iso"} {
		_ = c.RegisterFlagCompletionFunc(name, vc.Complete(0, imageNames)) // the flags are defined above
	}
	f.IntVar(&req.CPUs, "cpus", 0, "`number` of vCPUs (default 2)")
	f.StringVar(&req.Firmware, "firmware", "", "firmware `type`: bios, uefi, or uefi-secure for Secure Boot (default: the image's, or bios)")
	f.StringVar(&req.Devices, "devices", "", "device `profile`: virtio, or compatible for systems without virtio drivers, such as Windows\n(default: the image's, or virtio)")
	f.BoolVar(&req.TPM, "tpm", false, "add a TPM 2.0")
}

func (vc commands) list() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List VMs",
		Example: "  cloister vm ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListVMs(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(all, func(w io.Writer) { vc.rows(c.Context(), cn, w, all) })
		},
	}
}

func (vc commands) rows(ctx context.Context, cn *clientconn.Conn, w io.Writer, all []client.VM) {
	nodes := command.NodesOf(ctx, cn)
	command.ProjectRows(w, []string{"NAME", "STATE", "IMAGE", "CPUS", "MEMORY", "DISK", "NODE", "CREATED", "REASON"}, all, func(v client.VM) string { return v.Project }, func(v client.VM) []string {
		return []string{
			v.Name, v.State, command.OrDash(v.Image), strconv.Itoa(v.CPUs), command.Size(v.MemoryBytes), command.Size(v.DiskBytes), nodes.Of(v.NodeID), command.Ago(v.CreatedAt), reasonOf(&v),
		}
	})
}

func (vc commands) show() *cobra.Command {
	return &cobra.Command{
		Use:               "show NAME",
		Short:             "Show a VM",
		Example:           "  cloister vm show web",
		Args:              command.Exactly(1, "one VM"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			v, err := cn.API.GetVM(c.Context(), args[0])
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(v, func(w io.Writer) {
				command.Row(w, "name", v.Name)
				command.Row(w, "id", v.ID)
				command.Row(w, "state", v.State)
				command.Row(w, "reason", command.OrDash(clientconn.Printable(v.Reason)))
				command.Row(w, "readiness", command.OrDash(v.Readiness))
				if v.Since != nil {
					command.Row(w, "since", v.Since.Local().Format(time.DateTime)+" ("+command.Ago(*v.Since)+")")
				}
				command.Row(w, "image", command.OrDash(v.Image))
				command.Row(w, "user", command.OrDash(v.User))
				command.Row(w, "cpus", strconv.Itoa(v.CPUs)+map[string]string{"tcg": " (emulated and slow: the node has no KVM)"}[v.Accel])
				if v.Accel == "tcg" {
					command.Row(w, "warning", command.EmulationWarning)
				}
				command.Row(w, "memory", command.Size(v.MemoryBytes))
				command.Row(w, "disk", command.Size(v.DiskBytes))
				command.Row(w, "hardware", cmp.Or(v.Firmware, "bios")+", "+cmp.Or(v.Devices, "virtio")+map[bool]string{true: ", tpm"}[v.TPM])
				command.Row(w, "iso", command.OrDash(strings.Join(v.ISOs, ", ")))
				command.Row(w, "protected", strconv.FormatBool(v.Protected))
				command.Row(w, "node", command.NodesOf(c.Context(), cn).WithID(v.NodeID))
				command.Row(w, "addresses", command.OrDash(clientconn.Printable(strings.Join(v.Addresses, ", "))))
				command.Row(w, "autostart", strconv.FormatBool(v.AutoStart))
				command.Row(w, "ports", map[bool]string{true: "closed", false: "open"}[v.ClosedPorts])
				command.EgressRows(w, v.Egress)
				if v.TrafficToken != "" {
					command.Row(w, "traffic token", v.TrafficToken)
				}
				for _, s := range v.Snapshots {
					command.Row(w, "snapshot", s.Name+" ("+command.Ago(s.CreatedAt)+")")
				}
				command.Row(w, "created", v.CreatedAt.Local().Format(time.DateTime)+" ("+command.Ago(v.CreatedAt)+")")
			})
		},
	}
}

func (vc commands) rename() *cobra.Command {
	return &cobra.Command{
		Use:               "rename NAME NEW",
		Short:             "Rename a VM",
		Example:           "  cloister vm rename web frontend",
		Args:              command.Exactly(2, "a VM and its new name"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			return vc.update(c.Context(), args[0], client.UpdateVMRequest{Name: &args[1]})
		},
	}
}

func (vc commands) autoStart() *cobra.Command {
	return &cobra.Command{
		Use:               "autostart NAME on|off",
		Short:             "Set whether a VM starts when its host boots",
		Example:           "  cloister vm autostart web on",
		Args:              command.Exactly(2, "a VM, and on or off"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			on := args[1] == "on"
			if !on && args[1] != "off" {
				return &command.UsageError{Err: errOnOff(args[1])}
			}
			return vc.update(c.Context(), args[0], client.UpdateVMRequest{AutoStart: &on})
		},
	}
}

func (vc commands) ports() *cobra.Command {
	return &cobra.Command{
		Use:   "ports NAME open|closed",
		Short: "Set whether a VM's ports require its traffic token",
		Long: "Set whether a VM's ports require its traffic token.\n\n" +
			"  open    anyone who knows the VM's ID can reach its ports through the proxy, as for sandboxes\n" +
			"  closed  requests need the traffic token that `cloister vm show` prints",
		Example:           "  cloister vm ports web closed",
		Args:              command.Exactly(2, "a VM, and open or closed"),
		ValidArgsFunction: vc.Complete(1, vmNames),
		RunE: func(c *cobra.Command, args []string) error {
			closed := args[1] == "closed"
			if !closed && args[1] != "open" {
				return &command.UsageError{Err: fmt.Errorf("ports %q: must be open or closed", args[1])}
			}
			return vc.update(c.Context(), args[0], client.UpdateVMRequest{ClosedPorts: &closed})
		},
	}
}

func (vc commands) rotateToken() *cobra.Command {
	return &cobra.Command{
		Use:   "rotate-token NAME...",
		Short: "Invalidate all traffic tokens of VMs",
		Long: "Invalidate all traffic tokens of the VMs, and the access tokens of their guest agents.\n\n" +
			"Connections that used them close within 5 seconds. The VMs continue to run. If a VM's ports are closed,\n" +
			"`cloister vm show` prints its new traffic token.",
		Example:           "  cloister vm rotate-token web",
		Args:              command.OneOrMore("VMs"),
		ValidArgsFunction: vc.Complete(0, vmNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error {
				_, err := cn.API.RotateVMToken(c.Context(), name)
				return err
			})
		},
	}
}

func (vc commands) setEgress() *cobra.Command {
	return vc.SetEgress(&cobra.Command{
		Use:               "set-egress NAME",
		Short:             "Replace a VM's outbound rules",
		Example:           "  cloister vm set-egress web --no-internet --allow-out deb.debian.org",
		Args:              command.Exactly(1, "one VM"),
		ValidArgsFunction: vc.Complete(1, vmNames),
	}, func(ctx context.Context, api *client.Client, name string, rules *client.EgressLists) (any, *client.EgressLists, error) {
		v, err := api.SetVMEgress(ctx, name, *rules)
		return v, v.Egress, err
	})
}

func (vc commands) update(ctx context.Context, name string, req client.UpdateVMRequest) error {
	cn, err := vc.Target.Connect()
	if err != nil {
		return err
	}
	v, err := cn.API.UpdateVM(ctx, name, req)
	if err != nil {
		return cn.Check(err)
	}
	return vc.Print(v, func(w io.Writer) { command.Row(w, v.Name) })
}

func (vc commands) remove() *cobra.Command {
	return &cobra.Command{
		Use:               "rm NAME...",
		Aliases:           []string{"delete"},
		Short:             "Delete VMs and their disks, even if they are running",
		Example:           "  cloister vm rm web",
		Args:              command.OneOrMore("VMs"),
		ValidArgsFunction: vc.Complete(0, vmNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteVM(c.Context(), name) })
		},
	}
}

func vmNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListVMs(ctx)
	out := make([]string, 0, len(all))
	for _, v := range all {
		out = append(out, v.Name+"\t"+clientconn.Printable(v.State+", "+v.Image))
	}
	return out, err
}
