package builder

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

const (
	certificateDir = image.CertificateDir
	// trustCommand adds those certificates to the system's trust store.
	trustCommand = recipe.UseSystemPath + "! command -v update-ca-certificates >/dev/null || update-ca-certificates"
)

// certificates returns a fingerprint of the certificates in certificateDir, or "" if there are none.
func (g *guestAgent) certificates(ctx context.Context) string {
	const depth = 4
	dir, err := g.files.ListDir(actAs(ctx, "root"), &filesystem.ListDirRequest{Path: certificateDir, Depth: depth})
	if err != nil {
		return "" // most images have no such directory
	}
	var b strings.Builder
	for _, e := range dir.GetEntries() {
		if strings.HasSuffix(e.GetName(), ".crt") {
			fmt.Fprintln(&b, e.GetPath(), e.GetSize(), e.GetModifiedTime().AsTime())
		}
	}
	return b.String()
}

// trust updates the image's trust store if a step has changed certificateDir.
func (r *run) trust(ctx context.Context, step string) error {
	now := r.agent.certificates(ctx)
	if now == "" || now == r.trusted {
		return ctx.Err()
	}
	status, err := r.agent.run(ctx, command{text: trustCommand, guest: r.guest, user: "root"}, func(level, line string) { r.bd.output(level, step, line) })
	if errors.Is(err, errNoShell) {
		return nil
	}
	if err != nil {
		return err
	}
	if status != statusOK {
		r.bd.output("warn", step, "certificates in "+certificateDir+" are not trusted: update-ca-certificates failed with "+status)
	}
	r.trusted = now
	return nil
}
