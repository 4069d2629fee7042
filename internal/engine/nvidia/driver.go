// Package nvidia finds the host's NVIDIA driver and GPUs, and prepares them for guests. It assigns no GPU: the node's journal does.
//
// Host.mu guards the copy of the driver's files.
package nvidia

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/engine"
)

const (
	procDir = "proc/driver/nvidia"
	// All selects every GPU of the host.
	All = "all"
)

// Driver is the loaded kernel module.
type Driver struct {
	Version string
	// GPUs are sorted by address, so their indexes are those of nvidia-smi.
	GPUs []GPU

	root, params string
}

// GPU is one device of the driver.
type GPU struct {
	// Address is its PCI address, which identifies it. The driver may not know the UUID before the GPU's first use.
	Address, UUID, Model string

	minor int
}

// Find describes the driver below root, which is "/" on most hosts. Errors: ErrUnsupported.
func Find(ctx context.Context, root string) (*Driver, error) {
	if _, err := os.Stat(filepath.Join(root, procDir)); err != nil {
		modprobe(ctx, root, 0)
	}
	banner, err1 := os.ReadFile(filepath.Join(root, procDir, "version")) //nolint:gosec // root is a setting
	params, err2 := os.ReadFile(filepath.Join(root, procDir, "params"))  //nolint:gosec // as above
	entries, err3 := os.ReadDir(filepath.Join(root, procDir, "gpus"))
	if errors.Join(err1, err2, err3) != nil {
		return nil, errdefs.Unsupportedf("no NVIDIA driver is loaded: install one, and check it with nvidia-smi")
	}
	d := &Driver{Version: string(regexp.MustCompile(`\b\d{3}\.\d+(\.\d+)?\b`).Find(banner)), root: root, params: string(params)}
	if d.Version == "" {
		return nil, errdefs.Unsupportedf("/%s/version names no version: %.80q", procDir, banner)
	}
	for _, e := range entries {
		text, err := os.ReadFile(filepath.Join(root, procDir, "gpus", e.Name(), "information")) //nolint:gosec // as above
		if err != nil {
			return nil, errdefs.Unsupportedf("the NVIDIA driver does not describe the GPU at %s: %v", e.Name(), err)
		}
		if g, ok := parseInformation(e.Name(), string(text)); ok {
			d.GPUs = append(d.GPUs, g)
		}
	}
	return d, nil
}

// parseInformation reads the driver's description of a GPU. It reports false for one that programs cannot use.
func parseInformation(address, text string) (GPU, bool) {
	fields := map[string]string{}
	for line := range strings.Lines(text) {
		name, value, _ := strings.Cut(line, ":")
		fields[name] = strings.TrimSpace(value)
	}
	minor, err := strconv.ParseUint(fields["Device Minor"], 10, 8)
	return GPU{Address: address, UUID: fields["GPU UUID"], Model: fields["Model"], minor: int(minor)}, err == nil && fields["GPU Excluded"] != "Yes"
}

// Select returns the GPUs that a list names: by index, by UUID, or with All. Errors: ErrInvalid.
func (d *Driver) Select(list []string) ([]GPU, error) {
	chosen := map[int]bool{}
	for _, name := range list {
		name, found := strings.TrimSpace(name), false
		for i, g := range d.GPUs {
			if name == strconv.Itoa(i) || strings.EqualFold(name, g.UUID) || strings.EqualFold(name, All) {
				chosen[i], found = true, true
			}
		}
		if !found {
			return nil, errdefs.Invalidf("gpus %.60q: the host has %s; expected %s, or indexes or UUIDs from `nvidia-smi -L`", name, types.FormatGPUs(int64(len(d.GPUs))), All)
		}
	}
	var out []GPU
	for i, g := range d.GPUs {
		if chosen[i] {
			out = append(out, g)
		}
	}
	if len(out) > types.MaxGPUs {
		return nil, errdefs.Invalidf("gpus: %d are listed, and the limit is %d", len(out), types.MaxGPUs)
	}
	return out, nil
}

// Capacity returns the number and the models of GPUs.
func Capacity(gpus []GPU) (count int64, model string) {
	var models []string
	for _, g := range gpus {
		if !slices.Contains(models, g.Model) {
			models = append(models, g.Model)
		}
	}
	return int64(len(gpus)), strings.Join(models, types.GPUModelSeparator)
}

// Devices returns the devices that a program needs to use GPUs. Errors: ErrUnsupported.
func (d *Driver) Devices(ctx context.Context, gpus []GPU) ([]engine.Device, error) {
	var out []engine.Device
	for _, g := range gpus {
		for _, name := range []string{"nvidiactl", "nvidia-uvm", fmt.Sprint("nvidia", g.minor)} {
			path := filepath.Join(d.root, "dev", name)
			var st unix.Stat_t
			if unix.Stat(path, &st) != nil {
				modprobe(ctx, d.root, g.minor)
			}
			if unix.Stat(path, &st) != nil || st.Mode&unix.S_IFMT != unix.S_IFCHR {
				return nil, errdefs.Unsupportedf("the device %s is missing: install nvidia-modprobe, which creates it", path)
			}
			if device := (engine.Device{Name: name, Number: st.Rdev}); !slices.Contains(out, device) {
				out = append(out, device)
			}
		}
	}
	return out, nil
}

// modprobe loads the modules and creates a GPU's devices. After a boot, they exist only once a program of the host has used CUDA.
func modprobe(ctx context.Context, root string, minor int) {
	if filepath.Clean(root) != "/" {
		return
	}
	for _, args := range [][]string{{"-c", strconv.Itoa(minor)}, {"-u", "-c", "0"}} {
		_ = exec.CommandContext(ctx, "nvidia-modprobe", args...).Run() //nolint:gosec // numbers; the caller reports what is still missing
	}
}
