package sandboxes

import (
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func (sc sandboxCommands) sandboxConnect() *cobra.Command {
	return &cobra.Command{
		Use:   "connect ID PORT",
		Short: "Connect standard input and output to a sandbox's TCP port",
		Long: "Connect standard input and output to a sandbox's TCP port.\n\n" +
			"The end of the input half-closes the connection. The command exits when the sandbox closes its side.",
		Example:           "  cloister sandbox connect inx8o7vmx4f993ay4qv0 6379",
		Args:              command.Exactly(2, "a sandbox ID and a port"),
		ValidArgsFunction: sc.Complete(1, sandboxNames),
		RunE: func(c *cobra.Command, args []string) error {
			port, err := strconv.ParseUint(args[1], 10, 16)
			if err != nil || port == 0 {
				return &command.UsageError{Err: fmt.Errorf("port %q: expected 1 to 65535", args[1])}
			}
			cn, err := sc.Target.Connect()
			if err != nil {
				return err
			}
			conn, err := cn.API.DialSandbox(c.Context(), args[0], int(port))
			if err != nil {
				return withProjectHint(c.Context(), cn, args[0], err)
			}
			return sc.joinStdio(conn)
		},
	}
}

// joinStdio copies between a connection and standard input and output, until the sandbox closes its side.
func (sc sandboxCommands) joinStdio(conn *client.SandboxConn) error {
	defer func() { _ = conn.Close() }()
	go func() {
		_ = copyStream(conn, sc.In) // the other direction reports a lost connection
		_ = conn.CloseWrite()
	}()
	return copyStream(sc.Out, conn)
}

// copyStream is io.Copy with a larger buffer, which files and sockets would ignore without the wrappers.
func copyStream(to io.Writer, from io.Reader) error {
	_, err := io.CopyBuffer(struct{ io.Writer }{to}, struct{ io.Reader }{from}, make([]byte, 128<<10))
	return err
}
