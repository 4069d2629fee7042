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

// locate returns the first 64-bit ELF file of that name in the directories, which are patterns, or "". That skips the 32-bit libraries of
// a desktop, and a wrapper script, which would lack the program that it runs.
func (d *Driver) locate(name string, dirs ...string) string {
	for _, dir := range dirs {
		found, _ := filepath.Glob(filepath.Join(d.root, dir, name)) // the pattern is valid
		for _, path := range found {
			if f, err := elf.Open(path); err == nil && f.Close() == nil && f.Class == elf.ELFCLASS64 {
				return path
			}
		}
	}
	return ""
}

// library returns the path of a library that matches the kernel module, or "".
func (d *Driver) library(name string) string {
	return d.locate(name+".so."+d.Version, "usr/lib/*-linux-gnu", "usr/lib/*-linux-gnu/nvidia/*", "usr/lib64", "usr/lib", "usr/local/nvidia/lib64")
}

// CheckLibraries returns ErrUnsupported if CUDA's library is missing.
func (d *Driver) CheckLibraries() error {
	if d.library("libcuda") == "" {
		return errdefs.Unsupportedf("libcuda.so.%s, the library of the loaded NVIDIA driver, is missing: install it, or reboot if the driver was upgraded", d.Version)
	}
	return nil
}

// copyTo copies the files that CUDA and nvidia-smi need into a new directory.
func (d *Driver) copyTo(dir string) error {
	if err := d.CheckLibraries(); err != nil {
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
		if from := d.library(name); from != "" {
			if err := copyLibrary(from, filepath.Join(dir, "lib64"), name); err != nil {
				return fmt.Errorf("copy %s: %w", name, err)
			}
		}
	}
	if from := d.locate("nvidia-smi", "usr/bin", "usr/lib/nvidia/current", "usr/local/bin", "usr/local/nvidia/bin"); from != "" {
		return copyFile(from, filepath.Join(dir, "bin", "nvidia-smi"))
	}
	return nil
}

// copyLibrary copies a library, and creates the names by which the loader and the linker find it.
func copyLibrary(from, to, name string) error {
	file := filepath.Base(from)
	f, err := elf.Open(from)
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
	return errors.Join(err, copyFile(from, filepath.Join(to, file)))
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
