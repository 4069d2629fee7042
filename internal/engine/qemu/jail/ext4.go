package jail

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"

	"golang.org/x/sys/unix"
)

// maxExt4Output limits the output of a tool that an error includes.
const maxExt4Output = 300

// GrowExt4 checks the file system in a private file that is not mounted, and grows it to the file's size.
func GrowExt4(ctx context.Context, disk string) (err error) {
	var before unix.Stat_t
	if err := unix.Stat(disk, &before); err != nil {
		return fmt.Errorf("stat %s: %w", disk, err)
	}
	root := disk + ".jail"
	defer func() {
		err = errors.Join(err, os.Chown(disk, os.Getuid(), os.Getgid()), unix.Chmod(disk, before.Mode), os.Remove(root))
	}()
	if err := errors.Join(os.MkdirAll(root, 0o700), os.Chown(disk, Nobody, Nobody)); err != nil {
		return err
	}
	s := &Spec{Root: root, Binds: []Bind{{From: disk, At: "/disk", Writable: true}}, FileTool: true, MaxFileBytes: before.Size}
	const corrected = 1 // e2fsck's exit code, as after the replay of a journal
	if err := s.runExt4(ctx, corrected, "e2fsck", "-f", "-p", "/disk"); err != nil {
		return err
	}
	return s.runExt4(ctx, 0, "resize2fs", "-f", "/disk")
}

// runExt4 runs a program of e2fsprogs, which may also exit with the code tolerated.
func (s *Spec) runExt4(ctx context.Context, tolerated int, name string, args ...string) error {
	program, err := exec.LookPath(name)
	if err != nil {
		return fmt.Errorf("%w: install the e2fsprogs package", err)
	}
	from, to, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }() // nothing was written
	// The program need not be below /usr, and the jail has no mount table.
	s.Binds = append(s.Binds, Bind{From: program, At: "/" + name})
	s.Program, s.Args, s.Output = "/usr/bin/env", append([]string{"EXT2FS_NO_MTAB_OK=1", "/" + name}, args...), to
	p, err := Start(s)
	_ = to.Close() // the program has its own copy
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { _ = p.Kill() })()   // it may have exited
	out, _ := io.ReadAll(io.LimitReader(from, maxExt4Output)) // only for the message
	_, _ = io.Copy(io.Discard, from)                          // so that it can exit
	state, err := p.Wait()
	if err != nil || state.Success() || state.ExitCode() == tolerated {
		return err
	}
	return errors.Join(ctx.Err(), fmt.Errorf("%s: %s: %q", name, state, out))
}
