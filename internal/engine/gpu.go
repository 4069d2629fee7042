package engine

import (
	"context"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// DriverPath is where a guest sees GPUs.Dir. NVIDIA's images have its subdirectories in PATH and LD_LIBRARY_PATH.
const DriverPath = "/usr/local/nvidia"

var (
	// ErrGPUInUse is the error of a memory save while a process has a GPU open. The guest is not affected.
	ErrGPUInUse = errdefs.Conflictf("a process of the sandbox is using a GPU, whose state cannot be saved")
	// ErrDriverChanged means that a memory checkpoint was saved with another version of the GPU driver.
	ErrDriverChanged = errdefs.Unsupportedf("the saved processes need another NVIDIA driver")
)

// GPUs is what a guest needs to use the GPUs that it was assigned.
type GPUs struct {
	// Driver is the version of the kernel module, and Params is its configuration, which the libraries read.
	Driver, Params string
	// Dir is a directory with the driver's programs and libraries, and no other files of the host.
	Dir string
	// Devices are the only ones that the guest may open: its GPUs, and those that all GPUs share.
	Devices []Device
	// Others are the PCI addresses of the host's other GPUs.
	Others []string
}

// Device is a character device in /dev.
type Device struct {
	Name string
	// Number has the major and minor number on the host.
	Number uint64
}

// GPUWatcher is an Engine that cannot save a guest's memory while that uses a GPU.
type GPUWatcher interface {
	// GPUInUse reports whether Save would now return ErrGPUInUse. It returns false for an unknown guest.
	GPUInUse(ctx context.Context, id types.SandboxID) bool
}
