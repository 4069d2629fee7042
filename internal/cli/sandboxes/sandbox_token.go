package sandboxes

import (
	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (sc sandboxCommands) sandboxRotateToken() *cobra.Command {
	return &cobra.Command{
		Use:   "rotate-token ID...",
		Short: "Invalidate all access and traffic tokens of sandboxes",
		Long: "Invalidate all access tokens, traffic tokens and signed URLs of the sandboxes, and print their IDs.\n\n" +
			"Connections that used them close within 5 seconds. The sandboxes' processes continue to run. Clients\n" +
			"get new tokens by connecting to the sandbox again.",
		Example:           "  cloister sandbox rotate-token inx8o7vmx4f993ay4qv0",
		Args:              someIDs,
		ValidArgsFunction: sc.Complete(0, sandboxNames),
		RunE: func(c *cobra.Command, ids []string) error {
			return sc.each(c.Context(), ids, func(cn *clientconn.Conn, id string) (client.Sandbox, error) {
				return cn.API.RotateSandboxTokens(c.Context(), id)
			})
		},
	}
}
