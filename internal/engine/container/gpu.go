package container

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	specs "github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine"
)

const (
	stageDevices = stageDir + "/devices"
	stageDriver  = stageDir + "/driver"
	// driverInfo describes the host's GPUs. The libraries read its other files.
	driverInfo = "/proc/driver/nvidia"
)

// addGPUs gives a guest its GPUs, and hides the host's others. gpus may be nil. The calling thread must have entered the stage.
func addGPUs(oci *specs.Spec, gpus *engine.GPUs) error {
	if gpus == nil {
		oci.Linux.MaskedPaths = append(oci.Linux.MaskedPaths, driverInfo)
		return nil
	}
	if err := stageGPUs(gpus); err != nil {
		return fmt.Errorf("prepare the GPUs: %w", err)
	}
	oci.Mounts = append(oci.Mounts, specs.Mount{Destination: engine.DriverPath, Type: "bind", Source: stageDriver, Options: []string{"bind", "ro", "nosuid", "nodev"}})
	for _, d := range gpus.Devices {
		oci.Mounts = append(oci.Mounts, specs.Mount{Destination: "/dev/" + d.Name, Type: "bind", Source: filepath.Join(stageDevices, d.Name), Options: []string{"bind"}})
		oci.Linux.Resources.Devices = append(oci.Linux.Resources.Devices, specs.LinuxDeviceCgroup{
			Allow: true, Type: "c", Major: new(int64(unix.Major(d.Number))), Minor: new(int64(unix.Minor(d.Number))), Access: "rw",
		})
	}
	for _, address := range gpus.Others {
		oci.Linux.MaskedPaths = append(oci.Linux.MaskedPaths, filepath.Join(driverInfo, "gpus", address))
	}
	return nil
}

// stageGPUs creates device files that every user of the guest can open, whatever the modes of the host's are, and mounts the driver's files.
func stageGPUs(gpus *engine.GPUs) error {
	const everyone = 0o666
	errs := []error{
		os.Mkdir(stageDriver, publicMode), unix.Mount(gpus.Dir, stageDriver, "", unix.MS_BIND, ""),
		unix.Mount("", stageDriver, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NOSUID|unix.MS_NODEV, ""),
		os.Mkdir(stageDevices, publicMode), unix.Mount("tmpfs", stageDevices, "tmpfs", unix.MS_NOSUID|unix.MS_NOEXEC, "mode=755"),
	}
	for _, d := range gpus.Devices {
		path := filepath.Join(stageDevices, d.Name)
		errs = append(errs, unix.Mknod(path, unix.S_IFCHR, int(d.Number)), os.Chmod(path, everyone)) //nolint:gosec // a device number
	}
	return errors.Join(errs...)
}
