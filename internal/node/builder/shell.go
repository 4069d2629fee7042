package builder

import (
	"context"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// errNoShell is the error for a command that an image without a shell cannot run.
var errNoShell = errdefs.Invalidf(`the image has no /bin/sh: copy a shell into it, or use the exec form, such as ["/app", "argument"]`)

// findShell detects the image's shell, if it has one.
func (g *guestAgent) findShell(ctx context.Context) error {
	for _, shell := range [][]string{{"/bin/bash", "-l", "-c"}, {"/bin/sh", "-c"}} {
		if g.shell != nil {
			break
		}
		_, err := g.files.Stat(actAs(ctx, "root"), &filesystem.StatRequest{Path: shell[0]})
		if err == nil {
			g.shell = shell
		} else if connect.CodeOf(err) != connect.CodeNotFound {
			return guestError(ctx, err)
		}
	}
	return nil
}

// commandLine returns the program and the arguments that run shell text with a search path.
func (g *guestAgent) commandLine(ctx context.Context, text, path string) ([]string, error) {
	if err := g.findShell(ctx); err != nil {
		return nil, err
	}
	if g.shell == nil {
		if argv := recipe.ExecForm(text); len(argv) > 0 {
			return argv, nil
		}
		return nil, errNoShell
	}
	if path != "" { // the login shells of most images overwrite it
		text = "export PATH='" + strings.ReplaceAll(path, "'", `'\''`) + "'\n" + text
	}
	return append(slices.Clip(g.shell), text), nil
}
