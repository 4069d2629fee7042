package nvidia

import (
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// publicMode lets every user of a guest read and execute a file.
const publicMode = 0o755

// LibraryDir returns the directory with the libraries that match the kernel module. Errors: ErrUnsupported.
func (d *Driver) LibraryDir() (string, error) {
	name := "libcuda.so." + d.Version
	for _, dir := range []string{"usr/lib/*-linux-gnu", "usr/lib/*-linux-gnu/nvidia/*", "usr/lib64", "usr/lib", "usr/local/nvidia/lib64"} {
		if found, _ := filepath.Glob(filepath.Join(d.root, dir, name)); len(found) > 0 { // the pattern is valid
			return filepath.Dir(found[0]), nil
		}
	}
	return "", errdefs.Unsupportedf("%s, the library of the loaded NVIDIA driver, is missing: install it, or reboot if the driver was upgraded", name)
}

// copyTo copies the files that CUDA and nvidia-smi need into a new directory.
func (d *Driver) copyTo(dir string) error {
	from, err := d.LibraryDir()
	if err != nil {
		return err
	}
	for _, sub := range []string{"", "bin", "lib64", "libexec"} {
		if err := errors.Join(os.Mkdir(filepath.Join(dir, sub), publicMode), os.Chmod(filepath.Join(dir, sub), publicMode)); err != nil { // despite the umask
			return err
		}
	}
	// Drivers differ in which of the others they have.
	for _, name := range []string{
		"libcuda", "libcudadebugger", "libnvidia-cfg", "libnvidia-gpucomp", "libnvidia-ml", "libnvidia-nvvm", "libnvidia-pkcs11",
		"libnvidia-pkcs11-openssl3", "libnvidia-ptxjitcompiler", "libnvidia-tileiras",
	} {
		if err := copyLibrary(from, filepath.Join(dir, "lib64"), name, d.Version); err != nil && !errors.Is(err, os.ErrNotExist) {
			return fmt.Errorf("copy %s: %w", name, err)
		}
	}
	for _, bin := range []string{"usr/bin", "usr/lib/nvidia/current", "usr/local/bin", "usr/local/nvidia/bin"} {
		path := filepath.Join(d.root, bin, "nvidia-smi")
		if f, err := elf.Open(path); err == nil { // a wrapper script would lack the program that it runs
			return errors.Join(f.Close(), copyFile(path, filepath.Join(dir, "bin", "nvidia-smi")))
		}
	}
	return nil
}

// copyLibrary copies a library, and creates the names by which the loader and the linker find it.
func copyLibrary(from, to, name, version string) error {
	file := name + ".so." + version
	f, err := elf.Open(filepath.Join(from, file))
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // read-only
	aliases, err := f.DynString(elf.DT_SONAME)
	for _, alias := range append(aliases, name+".so") {
		if alias != file && strings.HasPrefix(alias, name) {
			err = errors.Join(err, os.Symlink(file, filepath.Join(to, filepath.Base(alias))))
		}
	}
	return errors.Join(err, copyFile(filepath.Join(from, file), filepath.Join(to, file)))
}

func copyFile(from, to string) error {
	in, err := os.Open(from) //nolint:gosec // a file of the driver
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }() // read-only
	out, err := os.Create(to)         //nolint:gosec // in the node's directory
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Chmod(publicMode), out.Sync(), out.Close())
}
