// Package gpusetup makes a GPU driver's mounted files available to every program of a sandbox. It changes the file system, because
// variables such as LD_LIBRARY_PATH would not survive sudo or an image's own settings.
package gpusetup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// Command is the guest agent's first argument that selects Run.
const Command = "gpu-setup"

// Run installs the driver in the directory args[0], and then executes the rest of args. A sandbox whose disk is full must still boot, so
// a failed installation is only printed.
func Run(ctx context.Context, args []string) error {
	if len(args) < 2 {
		return errors.New("usage: " + Command + " DIRECTORY PROGRAM [ARGUMENT...]")
	}
	if err := install(ctx, args[0]); err != nil {
		fmt.Fprintln(os.Stderr, "install the GPU driver:", err)
	}
	return syscall.Exec(args[1], args[1:], os.Environ()) //nolint:gosec // the node has chosen the program
}

func install(ctx context.Context, driver string) error {
	libraries := filepath.Join(driver, "lib64")
	err := link(filepath.Join(driver, "bin"), "/usr/bin")
	// Triton and other programs search the loader's cache. It prefers the directory that is configured first.
	if configErr := os.WriteFile("/etc/ld.so.conf.d/00-cloister-nvidia.conf", []byte(libraries+"\n"), 0o644); configErr == nil { //nolint:gosec // for all users
		if exec.CommandContext(ctx, "/sbin/ldconfig", "-X").Run() == nil {
			return err
		}
	}
	// Without a cache, the loader searches one of these.
	return errors.Join(err, link(libraries, "/usr/lib"), link(libraries, "/usr/lib64"))
}

// link creates a symbolic link to each file of a directory, unless the name exists.
func link(from, to string) error {
	entries, err := os.ReadDir(from)
	errs := []error{err, os.MkdirAll(to, 0o755)} //nolint:gosec // for all users
	for _, e := range entries {
		if err := os.Symlink(filepath.Join(from, e.Name()), filepath.Join(to, e.Name())); !errors.Is(err, os.ErrExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
