//go:build !linux

package cli

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
)

const firstSteps = "  cloister login --api-url https://api.sandbox.example.org\n"

func hostCommands(*command.App) []*cobra.Command { return nil }

func missingParts() []string { return nil }
