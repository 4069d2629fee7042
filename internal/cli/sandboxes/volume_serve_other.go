//go:build !linux

package sandboxes

import (
	"errors"

	"github.com/spf13/cobra"
)

func (volumeCommands) volumeServe() *cobra.Command {
	return &cobra.Command{Use: "serve", Hidden: true, RunE: func(*cobra.Command, []string) error { return errors.New("the NFS server runs only on Linux") }}
}
