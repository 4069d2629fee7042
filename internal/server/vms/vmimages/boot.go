package vmimages

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/boottype"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// ReadHead reads up to size bytes from the start of the disk in a qcow2 file.
type ReadHead func(ctx context.Context, file string, size int) ([]byte, error)

// detectBoot records whether an image is a CD or needs UEFI. An image that cannot be examined counts as a BIOS disk.
func (im *Manager) detectBoot(ctx context.Context, file string, out *types.DiskImage) {
	read := im.cfg.ReadHead
	if out.Format == types.DiskRaw {
		read = readRawHead
	}
	if read == nil || out.Hardware.Firmware != "" { // a saved VM has known firmware
		return
	}
	head, err := read(ctx, file, boottype.HeadBytes)
	if err != nil {
		im.cluster.Log.LogAttrs(ctx, slog.LevelWarn, "boot type of an image not detected", slog.String("name", out.Name), cluster.ErrAttr(err))
		return
	}
	if out.Format == types.DiskRaw {
		out.Kind = boottype.Kind(head)
	}
	if out.Kind == "" && boottype.NeedsUEFI(head) {
		out.Hardware.Firmware = types.FirmwareUEFI
	}
}

func readRawHead(_ context.Context, file string, size int) ([]byte, error) {
	f, err := os.Open(file) //nolint:gosec // named by the server
	if err != nil {
		return nil, err
	}
	head, err := io.ReadAll(io.LimitReader(f, int64(size)))
	return head, errors.Join(err, f.Close())
}
