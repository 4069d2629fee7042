package cli

import (
	"slices"

	"github.com/spf13/cobra"
)

// groupCommands sorts the top-level commands into the sections of `cloister --help`.
func groupCommands(root *cobra.Command) {
	for _, group := range []struct {
		title    string
		commands []string
	}{
		{"Common commands", []string{"up", "down", "env", "status"}},
		{"Sandboxes and VMs", []string{"sandbox", "template", "snapshot", "vm", "image", "workshop", "mcp", "ssh-config"}},
		{"Storage and networking", []string{"volume", "storage-class", "migrate-storage", "network", "dns", "secret"}},
		{"Users and access", []string{"login", "logout", "whoami", "session", "user", "project", "key", "access"}},
		{"Install and run hosts", []string{"install", "upgrade", "reset", "bundle", "server", "run", "resume", "reload", "wait", "prime"}},
		{"Manage the cluster", []string{"token", "join", "leave", "launch", "connect", "forget", "node", "proxy", "schedule", "cert", "backup", "restore"}},
		{"Monitor and troubleshoot", []string{"report", "logs", "events", "audit", "webhook", "doctor", "smoke", "inspect", "bench"}},
		{"Other commands", []string{"version", "completion", "help"}},
	} {
		root.AddGroup(&cobra.Group{ID: group.title, Title: group.title + ":"})
		for _, c := range root.Commands() {
			if slices.Contains(group.commands, c.Name()) {
				c.GroupID = group.title
			}
		}
	}
}
