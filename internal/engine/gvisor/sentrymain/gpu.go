package sentrymain

import (
	"fmt"
	"slices"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"gvisor.dev/gvisor/pkg/abi/nvgpu"
	"gvisor.dev/gvisor/pkg/fspath"
	"gvisor.dev/gvisor/pkg/sentry/devices/nvproxy"
	"gvisor.dev/gvisor/pkg/sentry/devices/nvproxy/nvconf"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/kernel/auth"
	"gvisor.dev/gvisor/pkg/sentry/vfs"
	runscboot "gvisor.dev/gvisor/runsc/boot"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// hasGPUs reports whether the sentry forwards its guest's calls to a GPU driver.
func (b *booter) hasGPUs() bool { return b.size.Driver.Version != "" }

// addDriver completes the loader's arguments for a guest with GPUs.
func (b *booter) addDriver(a *runscboot.Args) (err error) {
	if !b.hasGPUs() {
		return nil
	}
	a.DevGoferFD, a.NvidiaHostSettings.ProcDriverNvidiaParams = b.Numbered[sentryproto.DevicesFile], b.size.Driver.Params
	a.NvidiaDriverVersion, err = nvconf.DriverVersionFrom(b.size.Driver.Version)
	return err
}

// removeFormerGPUs deletes the files of the GPUs that a restored guest had, and no longer has. They cannot be opened.
func (b *booter) removeFormerGPUs(k *kernel.Kernel, spec *specs.Spec) {
	if !b.hasGPUs() || k.GlobalInit() == nil {
		return
	}
	ctx, mounts := k.SupervisorContext(), k.GlobalInit().Leader().GetMountNamespace()
	if mounts == nil {
		return
	}
	defer mounts.DecRef(ctx)
	root := mounts.Root(ctx)
	defer root.DecRef(ctx)
	for minor := range nvgpu.NV_MINOR_DEVICE_NUMBER_REGULAR_MAX + 1 {
		path := fmt.Sprint("/dev/nvidia", minor)
		if !slices.ContainsFunc(spec.Linux.Devices, func(d specs.LinuxDevice) bool { return d.Path == path }) {
			_ = k.VFS().UnlinkAt(ctx, auth.CredentialsFromContext(ctx), &vfs.PathOperation{Root: root, Start: root, Path: fspath.Parse(path)}) // most do not exist
		}
	}
}

// GPUInUse serves sentryproto.CallGPUInUse.
func (m *containerManager) GPUInUse(_ *struct{}, inUse *bool) error {
	*inUse = nvproxy.AnyFrontendDevicesOpen(m.kernel.VFS())
	return nil
}
