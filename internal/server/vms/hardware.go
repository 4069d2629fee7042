package vms

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
	"github.com/cloister-dev/cloister/internal/server/vms/vmimages"
)

// The labels of nodes that support optional hardware. An older node would ignore it.
const (
	// LabelHardware means CD drives and device profiles.
	LabelHardware = types.LabelPrefix + "vm-hardware"
	LabelUEFI     = types.LabelPrefix + "vm-uefi"
	LabelTPM      = types.LabelPrefix + "vm-tpm"
)

// baseImage returns the image for a new VM's disk. A VM that is installed from an ISO image gets a blank one.
func baseImage(ctx context.Context, images *vmimages.Manager, req *Request) (types.DiskImage, error) {
	if req.Image == "" && len(req.ISOs) > 0 {
		return types.DiskImage{Digest: types.BlankImage, Format: types.DiskRaw}, nil
	}
	image, err := images.Find(ctx, req.Image)
	if err == nil && image.Kind == types.ImageISO {
		err = errdefs.Invalidf("image %s is a CD and does not boot as a disk; install from it with `cloister vm create NAME --iso %s`", image.Name, image.Name)
	}
	return image, err
}

// hardwareFor combines the requested hardware with the image's defaults.
func hardwareFor(ctx context.Context, images *vmimages.Manager, req *Request, defaults *types.VMHardware) (types.VMHardware, error) {
	discs, err := findDiscs(ctx, images, req.ISOs)
	h := types.VMHardware{
		Firmware: cmp.Or(req.Hardware.Firmware, defaults.Firmware), Devices: cmp.Or(req.Hardware.Devices, defaults.Devices),
		TPM: req.Hardware.TPM || defaults.TPM, Discs: discs,
	}
	return h, cmp.Or(err, h.Check())
}

func findDiscs(ctx context.Context, images *vmimages.Manager, names []string) ([]types.Disc, error) {
	var discs []types.Disc
	for _, name := range names {
		image, err := images.Find(ctx, name)
		if err != nil {
			return nil, err
		}
		if image.Format != types.DiskRaw { // not Kind: version 0.2 did not record it, and pure UDF discs have none
			return nil, errdefs.Invalidf("image %s is a disk, not an ISO image", image.Name)
		}
		discs = append(discs, types.Disc{Name: image.Name, Digest: image.Digest})
	}
	return discs, nil
}

// needHardware restricts a request to the nodes that support a VM's hardware. Errors: ErrUnsupported if there is none.
func needHardware(cl *cluster.Cluster, ask *scheduler.Request, h *types.VMHardware) error {
	for _, need := range []struct {
		applies       bool
		label, remedy string
	}{
		{!h.Default(), LabelHardware, "this hardware; upgrade the node"},
		{h.UEFI(), LabelUEFI, "UEFI; install the package ovmf (Debian, Ubuntu) or edk2-ovmf (Fedora, RHEL), and restart the node"},
		{h.TPM, LabelTPM, "a TPM; install the package swtpm, and restart the node"},
	} {
		if !need.applies {
			continue
		}
		supports := func(n cluster.Node) bool { return n.Labels[need.label] == "true" && cmp.Or(ask.Only, n.ID) == n.ID }
		if !slices.ContainsFunc(cl.Nodes.List(time.Now()), supports) {
			return errdefs.Unsupportedf("no eligible node supports %s", need.remedy)
		}
		able, err := scheduler.ParseSelector(need.label + "=true")
		if err != nil {
			return err
		}
		ask.Selector = slices.Concat(ask.Selector, able)
	}
	return nil
}

// changeDiscs replaces the discs of a stopped VM, on its node and then in its record.
func (vs *Manager) changeDiscs(ctx context.Context, v *types.VM, names []string) (err error) {
	before := v.Images()
	if v.Hardware.Discs, err = findDiscs(ctx, vs.images, names); err != nil {
		return err
	}
	if err := cmp.Or(v.Hardware.Check(), vs.requireOff(v), needHardware(vs.cluster, &scheduler.Request{Only: v.Node}, &v.Hardware)); err != nil {
		return err
	}
	if err := vs.client.sendImages(ctx, v.Node, v, true); err != nil {
		return err
	}
	if err := vs.put(ctx, v.Node, v, nil, 0); err != nil {
		return err
	}
	if _, err := vs.cfg.Records.UpdateVM(context.WithoutCancel(ctx), *v, func(stored *types.VM) error { stored.Hardware = v.Hardware; return nil }); err != nil {
		return err
	}
	return vs.images.DeleteIfUnused(before...)
}
