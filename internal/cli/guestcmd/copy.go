package guestcmd

import (
	"context"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// stream is the argument that stands for standard input or output.
const stream = "-"

// Files accesses the files of a sandbox, VM or volume.
type Files interface {
	Stat(ctx context.Context, remote string) (*filesystem.EntryInfo, error)
	IsDir(ctx context.Context, remote string) bool
	Upload(ctx context.Context, remote string, r io.Reader, length int64) (string, error)
	Put(ctx context.Context, remote string, r io.Reader, a clientconn.Attributes) error
	Download(ctx context.Context, remote string, open func() (io.Writer, error)) error
	// PutTree and Tree transfer the contents of a directory as a tar stream.
	PutTree(ctx context.Context, remote string, packed io.Reader) error
	Tree(ctx context.Context, remote string) (io.ReadCloser, error)
}

// Copier copies files between this host and a sandbox, VM or volume.
type Copier struct {
	Guest Files
	// In and Out are used for the path "-".
	In  io.Reader
	Out io.Writer
	// Shared lets all remote users write the uploads that they can read, and takes that permission from downloads.
	Shared bool
	// NoHardLinks uploads each name of a file as a separate file.
	NoHardLinks bool

	skipped []string
}

// remoteMode returns the permissions that an upload gets.
func (c *Copier) remoteMode(mode fs.FileMode) fs.FileMode {
	switch {
	case !c.Shared:
		return mode
	case mode&0o004 == 0:
		return mode.Perm()
	case mode&0o111 != 0:
		return 0o777
	}
	return 0o666
}

// localMode returns the permissions that a download gets. The setuid and setgid bits are never among them.
func (c *Copier) localMode(mode fs.FileMode) fs.FileMode {
	if c.Shared && mode&0o002 != 0 {
		mode &^= 0o022
	}
	return mode & (fs.ModePerm | fs.ModeSticky)
}

// complete returns err, or else an error if a file was skipped.
func (c *Copier) complete(err error, why string) error {
	if err != nil || len(c.skipped) == 0 {
		return err
	}
	return fmt.Errorf("the copy lacks %d of the files, such as %.200q: %s", len(c.skipped), c.skipped[0], why)
}

// Copy returns the cp command.
func (p *GuestType) Copy() *cobra.Command {
	var user string
	c := &cobra.Command{
		Use:   "cp SOURCE TARGET",
		Short: "Copy files and directories into or out of a " + p.Kind,
		Long: "Copy files and directories into or out of a " + p.Kind + ".\n\n" +
			"Write one side as " + p.Ref + ":PATH. A relative PATH starts at the user's home directory. Use - for\n" +
			"standard input or output when copying a single file.\n\n" +
			"As with cp -r, a source is copied into a target that is a directory, and a source with a trailing /.\n" +
			"copies only its contents. Links, permissions and modification times are preserved, but a source that\n" +
			"is itself a link is followed, and downloads get no setuid or setgid bit. If a directory has devices,\n" +
			"FIFOs or sockets, the command copies the rest and fails.",
		Example:           strings.NewReplacer("GROUP", p.Group, "REF", p.ExampleRef).Replace("  cloister GROUP cp ./data REF:/home/user/data\n  cloister GROUP cp REF:out.csv .\n  cloister GROUP cp REF:out.csv - | head"),
		Args:              command.Exactly(2, "a source and a target"),
		ValidArgsFunction: p.completeCopy,
		RunE: func(c *cobra.Command, args []string) error {
			from, to := p.Path.FindStringSubmatch(args[0]), p.Path.FindStringSubmatch(args[1])
			if (from == nil) == (to == nil) {
				return &command.UsageError{Err: fmt.Errorf("%s cp %q %q: exactly one side must be %s:PATH", p.Group, args[0], args[1], p.Ref)}
			}
			id := append(from, to...)[1] // the one that matched
			g, err := p.Open(c.Context(), id, user)
			if err != nil {
				return err
			}
			cp := &Copier{Guest: g, In: p.In, Out: p.Out}
			if to != nil {
				return cp.CopyIn(c.Context(), args[0], to[2])
			}
			return cp.CopyOut(c.Context(), from[2], args[1])
		},
	}
	c.Flags().StringVarP(&user, "user", "u", "", "`user` in the "+p.Kind+" who owns the copied files (default: "+p.User+")")
	return c
}

// leaf returns the name that p gets inside a target directory. It is empty if p means only the contents, as . and /. do.
func leaf(p string) string {
	if base := path.Base(p); base != "." && base != ".." && base != "/" && base != "~" {
		return base
	}
	return ""
}

// CopyIn uploads a local file or directory. If remote is a directory or has a trailing slash, the source is copied into it.
func (c *Copier) CopyIn(ctx context.Context, local, remote string) error {
	if local == stream {
		if remote == "" || remote[len(remote)-1] == '/' {
			return &command.UsageError{Err: fmt.Errorf("copy - to %q: the target must be a file path", remote)}
		}
		_, err := c.Guest.Upload(ctx, remote, c.In, -1)
		return err
	}
	info, err := os.Stat(local)
	if err != nil {
		return err
	}
	if remote == "" || remote[len(remote)-1] == '/' || c.Guest.IsDir(ctx, remote) {
		remote = path.Join(remote, leaf(local))
	}
	switch {
	case info.IsDir():
		return c.copyTreeIn(ctx, local, remote)
	case !info.Mode().IsRegular() && info.Mode()&os.ModeNamedPipe == 0:
		return fmt.Errorf("copy %s: not a file or directory", local)
	}
	return c.copyFileIn(ctx, local, remote)
}

func (c *Copier) copyFileIn(ctx context.Context, local, remote string) error {
	f, err := openSource(ctx, local)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()                         // read-only
	defer context.AfterFunc(ctx, func() { _ = f.Close() })() // ends a read from a FIFO
	info, err := f.Stat()
	if err != nil {
		return err
	}
	length := int64(-1)
	if info.Mode().IsRegular() {
		length = info.Size()
	}
	return c.Guest.Put(ctx, remote, f, clientconn.Attributes{Length: length, Mode: c.remoteMode(info.Mode().Perm()), Modified: info.ModTime()})
}

// CopyOut downloads a file or directory to a local path.
func (c *Copier) CopyOut(ctx context.Context, remote, local string) error {
	if local == stream {
		return c.download(ctx, remote)(c.Out)
	}
	if remote == "" {
		remote = "." // the user's home
	}
	e, err := c.Guest.Stat(ctx, remote)
	if err != nil {
		return err
	}
	if info, err := os.Stat(local); err == nil && info.IsDir() && leaf(remote) != "" {
		local = path.Join(local, leaf(remote))             // use the name from the user; the guest's is untrusted
		if target, err := os.Readlink(local); err == nil { // an earlier copy could have created it
			return fmt.Errorf("%s is a link to %.200q: remove it, or give that path as the target", local, target)
		}
	}
	if !isDir(e) {
		if strings.HasSuffix(local, "/") {
			return fmt.Errorf("directory %s does not exist: create it, or omit the trailing slash to use that name for the file", local)
		}
		return writeLocal(local, c.attributesOf(e), c.download(ctx, remote))
	}
	return c.copyTreeOut(ctx, remote, local, c.attributesOf(e))
}

func isDir(e *filesystem.EntryInfo) bool {
	return e.GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY
}

func (c *Copier) attributesOf(e *filesystem.EntryInfo) attributes {
	a := attributes{mode: c.localMode(fs.FileMode(e.GetMode()))}
	if e.GetModifiedTime() != nil {
		a.modified = e.GetModifiedTime().AsTime()
	}
	return a
}

// download returns a function that writes out a remote file.
func (c *Copier) download(ctx context.Context, remote string) func(io.Writer) error {
	return func(w io.Writer) error {
		return c.Guest.Download(ctx, remote, func() (io.Writer, error) { return w, nil })
	}
}
