package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

// destructive maps the commands that destroy data to their prompt. Commands whose prompt depends on the server's state implement their own.
func destructive() map[string]string {
	return map[string]string{
		"vm rm":            "Permanently delete %s, including disks and snapshots?",
		"vm rollback":      "Roll back (%s) and discard all later changes to the disk?",
		"vm forget":        "Permanently delete the snapshot (%s)?",
		"vm reset":         "Hard-reset %s and lose unsaved data?",
		"image rm":         "Permanently delete the image %s?",
		"volume rm":        "Permanently delete the volume %s with all files?",
		"snapshot rm":      "Permanently delete the snapshot %s?",
		"template rm":      "Permanently delete the template %s?",
		"secret rm":        "Permanently delete the secret %s?",
		"sandbox rollback": "Roll back (%s) and discard all later changes?",
		"node rm":          "Remove the node %s from the cluster?",
		"proxy rm":         "Remove the proxy %s from the cluster?",
		"server rm":        "Remove the server %s and its node from the cluster?",
		"server recover":   "Make this the only server, and lose the changes that only the others have?",
		"leave":            "Remove this host from its cluster, and delete its identity and data?",
	}
}

// confirmDestructive adds the prompts.
func confirmDestructive(a *command.App, root *cobra.Command) {
	for path, question := range destructive() {
		if c, rest, _ := root.Find(strings.Fields(path)); c != root && len(rest) == 0 { // the CLI for macOS and Windows lacks some
			a.Destructive(question, c)
		}
	}
}
