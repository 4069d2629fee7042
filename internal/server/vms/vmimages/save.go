package vmimages

import (
	"cmp"
	"context"
	"errors"
	"io"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Disk is the disk of a VM.
type Disk struct {
	VM types.VM
	// Open returns it as a standalone qcow2 file. OpenGeneralized also removes the VM's identity, or fails if the node cannot.
	Open, OpenGeneralized func(context.Context) (io.ReadCloser, error)
}

// save starts copying a VM's disk to an image. VMs from that image default to the same hardware and outbound rules.
func (im *Manager) save(ctx context.Context, out *types.DiskImage, disk *Disk) (Image, error) {
	out.Hardware, out.Keyboard, out.Egress = disk.VM.Hardware, disk.VM.Keyboard, disk.VM.Egress
	out.Hardware.Firmware, out.Hardware.Discs = cmp.Or(out.Hardware.Firmware, types.FirmwareBIOS), nil
	write := func(ctx context.Context, _ *job, to io.Writer) error {
		from, err := disk.OpenGeneralized(ctx)
		if err != nil {
			return err
		}
		_, err = io.Copy(to, from)
		return errors.Join(err, from.Close())
	}
	return im.startJob(ctx, out, func(ctx context.Context, j *job) error { return im.importStream(ctx, j, write) })
}
