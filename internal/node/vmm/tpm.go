package vmm

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cloister-dev/cloister/internal/engine/qemu/jail"
)

// maxTPMState limits the file in which swtpm stores a TPM, in bytes.
const maxTPMState = 16 << 20

// jailedTPM is the emulator's path in its jail. AppArmor attaches profiles by path, and Ubuntu's profile for /usr/bin/swtpm denies the
// jail's state file.
const jailedTPM = "/swtpm"

// FindTPM returns the path of the TPM emulator. Errors: ErrUnsupported, which names the package.
func FindTPM() (string, error) { return findProgram("swtpm", "swtpm") }

// startTPM starts the VM's TPM emulator in its own jail, and returns the socket for QEMU. The emulator exits when that socket is closed. It
// runs in the VM's cgroup, so it cannot outlive the VM.
func (m *instance) startTPM(rec *record) (*os.File, error) {
	program, err := FindTPM()
	if err != nil {
		return nil, err
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("create the TPM socket: %w", err)
	}
	own, other := os.NewFile(uintptr(pair[0]), tpmFile), os.NewFile(uintptr(pair[1]), tpmFile)
	defer func() { _ = own.Close() }() // swtpm has its own copy
	spec := m.jail(jailedTPM, "socket", "--tpm2", "--terminate", "--tpmstate", "backend-uri=file:///"+tpmFile, "--ctrl", "type=unixio,clientfd=3")
	spec.Binds = []jail.Bind{{From: filepath.Join(m.dir, tpmFile), At: "/" + tpmFile, Writable: true}, {From: program, At: jailedTPM}}
	spec.Files, spec.MaxFileBytes = []*os.File{own}, maxTPMState
	process, err := jail.Start(spec)
	if err != nil {
		return nil, errors.Join(err, other.Close())
	}
	err = m.cfg.Cgroups.Put(string(m.id), process.Pid, groupSize(&rec.VM))
	go func() { _, _ = process.Wait() }() // QEMU reports a TPM that fails
	if err != nil {
		return nil, errors.Join(err, process.Kill(), other.Close())
	}
	return other, nil
}

// tpmArguments returns QEMU's arguments for a TPM whose emulator is connected to a descriptor.
func tpmArguments(fd int) []string {
	return []string{"-chardev", "socket,id=swtpm,fd=" + strconv.Itoa(fd), "-tpmdev", "emulator,id=tpm0,chardev=swtpm", "-device", "tpm-tis,tpmdev=tpm0"}
}
