package vms

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

func (vc commands) image() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "image",
		Short: "Manage VM disk images",
		Example: "  cloister image build debian\n" +
			"  cloister image add debian-12 debian-12-genericcloud-amd64.qcow2\n" +
			"  cloister image add debian-12 https://cloud.debian.org/images/cloud/bookworm/latest/debian-12-genericcloud-amd64.qcow2",
	}, vc.imageAdd(), vc.imageBuild(), vc.imageCatalog(), vc.imageList(), vc.imageExport(), vc.imageRemove())
}

// familyVars adds the --family and --version flags.
func familyVars(f *pflag.FlagSet, req *client.CreateDiskImageRequest) {
	f.StringVar(&req.Family, "family", req.Family, "image family `name`; creating a VM from the family uses its newest image")
	f.StringVar(&req.Version, "version", "", "version `label`, such as 12.8")
}

func (vc commands) imageAdd() *cobra.Command {
	req := client.CreateDiskImageRequest{}
	c := &cobra.Command{
		Use:   "add NAME [FILE|URL]",
		Short: "Import an image from the catalog, a file, a URL or a VM",
		Long: "Import a disk image or an ISO image, and print its name.\n\n" +
			"Without a source, NAME selects an image from `cloister image catalog`.\n\n" +
			"The formats are qcow2, raw, vmdk, vdi, vhd and vhdx. They can be packed with gzip, xz, bzip2, zstd,\n" +
			"zip or tar, as in an OVA.\n\n" +
			"An interrupted upload resumes where it stopped. The server downloads a URL itself, and continues if\n" +
			"you interrupt this command.",
		Example: "  cloister image add ubuntu-24.04\n  cloister image add debian-12 debian-12-genericcloud-amd64.qcow2\n  cloister image add course --from-vm gold",
		Args: func(c *cobra.Command, args []string) error {
			if req.VM != "" || len(args) == 1 {
				return command.Exactly(1, "a name such as debian-12")(c, args)
			}
			return command.Exactly(2, "a name such as debian-12, and a file or a URL")(c, args)
		},
		ValidArgsFunction: func(_ *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 1 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return nil, cobra.ShellCompDirectiveNoFileComp
		},
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			if err := checkNameFree(c.Context(), cn, args[0]); err != nil {
				return cn.Check(err)
			}
			switch req.Name = args[0]; {
			case req.VM != "":
				return vc.createImage(c.Context(), cn, req, "copy")
			case len(args) == 1:
				req.Catalog = req.Name
			case strings.HasPrefix(args[1], "https://") || strings.HasPrefix(args[1], "http://"):
				req.URL = args[1]
			default:
				req.File, err = vc.upload(c.Context(), cn, args[1])
			}
			if err != nil {
				return err
			}
			return vc.createImage(c.Context(), cn, req, "fetch")
		},
	}
	familyVars(c.Flags(), &req)
	c.Flags().StringVar(&req.VM, "from-vm", "", "copy the disk of this stopped `VM`")
	c.Flags().StringVar(&req.Checksums, "checksums", "", "`URL` of a list such as SHA256SUMS, against which the download is verified")
	return c
}

func (vc commands) imageBuild() *cobra.Command {
	req := client.CreateDiskImageRequest{}
	c := &cobra.Command{
		Use:   "build [NAME]",
		Short: "Build a Debian image",
		Long: "Build a Debian image with SSH and cloud-init, and print its name. NAME defaults to debian.\n\n" +
			"The build takes a few minutes, and continues on the server if you interrupt this command. Packages\n" +
			"come from the mirror that the server's host uses, or from Debian.",
		Example:           "  cloister image build\n  cloister vm create web --image debian",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(c *cobra.Command, args []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			if req.Name = "debian"; len(args) > 0 {
				req.Name = args[0]
			}
			if err := checkNameFree(c.Context(), cn, req.Name); err != nil {
				return cn.Check(err)
			}
			return vc.createImage(c.Context(), cn, req, "build")
		},
	}
	familyVars(c.Flags(), &req)
	c.Flags().StringVar(&req.Debian, "suite", "bookworm", "Debian release `name`")
	return c
}

// checkNameFree returns an error if an image with this name is ready or being created.
func checkNameFree(ctx context.Context, cn *clientconn.Conn, name string) error {
	old, err := cn.API.GetDiskImage(ctx, name)
	if client.IsNotFound(err) || err == nil && old.State == "failed" {
		return nil
	}
	if err == nil {
		err = &command.StateError{Err: fmt.Errorf("image %s exists already: delete it with `cloister image rm %s`", name, name)}
	}
	return err
}

// createImage creates an image, waits for it and prints its name. step labels the progress bar.
func (vc commands) createImage(ctx context.Context, cn *clientconn.Conn, req client.CreateDiskImageRequest, step string) error {
	im, err := cn.API.CreateDiskImage(ctx, req)
	if err == nil {
		im, err = vc.awaitImage(ctx, cn, im, step)
	}
	if err != nil {
		return cn.Check(err)
	}
	if im.Kind != "" {
		vc.Notes("This is an ISO image. Install from it with `cloister vm create NAME --iso " + im.Name + "`.")
	} else if im.Firmware == "uefi" {
		vc.Notes("This disk needs UEFI, which its VMs get by default.")
	}
	return vc.Print(im, func(w io.Writer) { command.Row(w, im.Name) })
}

// awaitImage polls until the server has finished creating an image.
func (vc commands) awaitImage(ctx context.Context, cn *clientconn.Conn, im client.DiskImage, step string) (client.DiskImage, error) {
	show := command.NewProgress(vc.Err)
	defer show.End()
	tick := time.NewTicker(pollInterval)
	defer tick.Stop()
	for im.State == "making" {
		show.Update(step, im.Progress)
		select {
		case <-ctx.Done():
			return im, fmt.Errorf("the server is still creating image %s: %w", im.Name, ctx.Err())
		case <-tick.C:
		}
		var err error
		if im, err = cn.API.GetDiskImage(ctx, im.Name); err != nil {
			return im, err
		}
	}
	if im.State == "failed" {
		return im, fmt.Errorf("image %s: %s", im.Name, clientconn.Printable(im.Reason))
	}
	return im, nil
}

// upload uploads a file under its content hash, and returns the hash.
func (vc commands) upload(ctx context.Context, cn *clientconn.Conn, path string) (string, error) {
	f, err := os.Open(path) //nolint:gosec // the path comes from the user
	if err != nil {
		return "", &command.UsageError{Err: err}
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() || info.Size() == 0 {
		return "", &command.UsageError{Err: fmt.Errorf("%s: must be a non-empty regular file", path)}
	}
	show := command.NewProgress(vc.Err)
	defer show.End()
	hash := sha256.New()
	buf := make([]byte, 1<<20)
	for done := int64(0); ; {
		n, err := f.Read(buf)
		_, _ = hash.Write(buf[:n]) // a hash never fails
		done += int64(n)
		show.Update("read "+command.Size(info.Size()), float64(done)/float64(info.Size()))
		if err == io.EOF { //nolint:errorlint // os.File returns io.EOF unwrapped
			break
		}
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return "", err
		}
	}
	name := hex.EncodeToString(hash.Sum(nil))
	return name, cn.Upload(ctx, name, f, info.Size(), func(part float64) { show.Update("send "+command.Size(info.Size()), part) })
}

func (vc commands) imageList() *cobra.Command {
	return &cobra.Command{
		Use:     "ls",
		Aliases: []string{"list"},
		Short:   "List images",
		Example: "  cloister image ls",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListDiskImages(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(all, func(w io.Writer) {
				command.ProjectRows(w, []string{"NAME", "STATE", "FORMAT", "FILE", "DISK", "CREATED", "FAMILY", "VERSION", "REASON"}, all, func(im client.DiskImage) string { return im.Project }, func(im client.DiskImage) []string {
					return []string{im.Name, im.State, cmp.Or(im.Kind, im.Format, "-"), command.SizeOrDash(im.Bytes), command.SizeOrDash(im.DiskBytes), command.Ago(im.CreatedAt), command.OrDash(im.Family), command.OrDash(clientconn.Printable(im.Version)), command.OrDash(clientconn.Printable(im.Reason))}
				})
			})
		},
	}
}

func (vc commands) imageCatalog() *cobra.Command {
	return &cobra.Command{
		Use:     "catalog",
		Short:   "List the cloud images that can be imported by name",
		Example: "  cloister image catalog",
		Args:    command.Exactly(0, "no arguments"),
		RunE: func(c *cobra.Command, _ []string) error {
			cn, err := vc.Target.Connect()
			if err != nil {
				return err
			}
			all, err := cn.API.ListCatalogImages(c.Context())
			if err != nil {
				return cn.Check(err)
			}
			return vc.Print(all, func(w io.Writer) {
				command.Row(w, "NAME", "TITLE", "URL")
				for _, im := range all {
					command.Row(w, im.Name, im.Title, im.URL)
				}
			})
		},
	}
}

func (vc commands) imageExport() *cobra.Command {
	return &cobra.Command{
		Use:               "export NAME FILE",
		Short:             "Save an image as a qcow2 file, or an ISO image unchanged",
		Example:           "  cloister image export course course.qcow2",
		Args:              command.Exactly(2, "an image and a file; - is standard output"),
		ValidArgsFunction: vc.Complete(1, imageNames),
		RunE: func(c *cobra.Command, args []string) error {
			return vc.downloadDisk(args[1], func(cn *clientconn.Conn) (io.ReadCloser, error) { return cn.API.ExportDiskImage(c.Context(), args[0]) })
		},
	}
}

func (vc commands) imageRemove() *cobra.Command {
	return &cobra.Command{
		Use:               "rm NAME...",
		Aliases:           []string{"delete"},
		Short:             "Delete images; VMs created from them are not affected",
		Example:           "  cloister image rm debian-12",
		Args:              command.OneOrMore("images"),
		ValidArgsFunction: vc.Complete(0, imageNames),
		RunE: func(c *cobra.Command, names []string) error {
			return vc.Each(c.Context(), names, func(cn *clientconn.Conn, name string) error { return cn.API.DeleteDiskImage(c.Context(), name) })
		},
	}
}

func imageNames(ctx context.Context, cn *clientconn.Conn) ([]string, error) {
	all, err := cn.API.ListDiskImages(ctx)
	out := make([]string, 0, len(all))
	for _, im := range all {
		out = append(out, im.Name+"\t"+clientconn.Printable(im.Format+", "+command.Size(im.DiskBytes)))
	}
	return out, err
}
