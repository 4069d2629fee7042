package gvisor

import (
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/engine"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentryproto"
)

// checkKVM returns ErrUnsupported if the host has no usable KVM device.
func checkKVM() error {
	device, err := os.OpenFile(sentryproto.KVMDevice, os.O_RDWR, 0)
	if err != nil {
		return errdefs.Unsupportedf("gVisor's KVM platform is unavailable: %v; enable hardware virtualization, or turn off gvisor-kvm", err)
	}
	return device.Close()
}

// usesKVM reports whether the guest runs on the KVM platform.
func (s *startOp) usesKVM() bool {
	if s.from.Kind == engine.SaveMemory {
		return s.from.KVM
	}
	return s.e.cfg.KVM
}
