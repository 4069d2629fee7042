package vmimages

import (
	"context"
	"io"
	"os"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Export passes an image to send, with a file name: a disk as qcow2, and an ISO image unchanged.
// Errors: those of GetReady and send; ErrUnsupported or ErrExhausted if a raw disk cannot be converted.
func (im *Manager) Export(ctx context.Context, name string, send func(file string, content io.Reader) error) error {
	i, err := im.GetReady(ctx, name)
	if err != nil {
		return err
	}
	from, err := im.Open(i.Digest)
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // read-only
	switch {
	case i.Kind != "":
		return send(name+".iso", from)
	case i.Format == types.DiskQCOW2:
		return send(name+".qcow2", from)
	}
	space := im.newScratch(ctx)
	defer space.release()
	converted, err := os.CreateTemp(im.cfg.Dir, workPrefix)
	if err != nil {
		return err
	}
	defer func() { _, _ = converted.Close(), os.Remove(converted.Name()) }() // the next server start retries
	if err := im.extract(ctx, &kind{name: "a raw disk", format: string(types.DiskRaw)}, im.path(i.Digest), converted, space); err != nil {
		return err
	}
	return send(name+".qcow2", converted)
}
