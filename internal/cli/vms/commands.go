// Package vms implements the CLI commands for VMs and their disk images.
package vms

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// commands is the receiver of the methods that build the commands.
type commands struct{ *command.App }

// Commands returns the commands of this package.
func Commands(a *command.App) []*cobra.Command {
	c := commands{a}
	return []*cobra.Command{c.vm(), c.image()}
}

func (vc commands) vm() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "vm",
		Short: "Manage virtual machines",
		Long: "Manage virtual machines.\n\n" +
			"Unlike a sandbox, a VM boots its own kernel from a disk that persists across restarts.",
		Example: "  cloister image add debian debian-12.qcow2\n" +
			"  cloister vm create web --image debian --memory 4GiB\n" +
			"  cloister vm console web",
	}, vc.withWait(vc.create()), vc.list(), vc.show(), vc.withWait(vc.start()), vc.stop(), vc.withWait(vc.restart()), vc.action("reset", "Hard-reset VMs, without a guest shutdown"),
		vc.action("pause", "Pause VMs, keeping their state in memory"), vc.action("resume", "Resume paused or suspended VMs"),
		vc.wait(), vc.export(), vc.protect(), vc.iso(), vc.password(), vc.rotateToken(),
		vc.rename(), vc.duplicate(), vc.move(), vc.resize(), vc.autoStart(), vc.ports(), vc.setEgress(), vc.snapshot(), vc.rollback(), vc.forget(), vc.remove(), vc.console(), vc.vnc(), vc.screenshot(), vc.ssh(), vc.guestCommands().Exec(), vc.guestCommands().Shell(), vc.guestCommands().Copy(), vc.agent(), vc.connect(), vc.credential(), vc.recoverable(), vc.recover(), vc.clean())
}
