package cli

import (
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
	}
}

// confirmDestructive adds the prompts.
func confirmDestructive(a *command.App, root *cobra.Command) {
	questions := destructive()
	for _, group := range root.Commands() {
		for _, c := range group.Commands() {
			if question := questions[group.Name()+" "+c.Name()]; question != "" {
				a.Destructive(question, c)
			}
		}
	}
}
