package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/installer/bundle"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

func (tc templateCommands) bundleCommand() *cobra.Command {
	return command.Group(&cobra.Command{
		Use:   "bundle",
		Short: "Manage bundles for offline installation",
		Example: "  sudo cloister bundle create cloister.bundle\n" +
			"  cloister bundle verify cloister.bundle",
	}, tc.bundleCreate(), tc.bundleVerify(), tc.bundleImport())
}

func (tc templateCommands) bundleCreate() *cobra.Command {
	var templates, packages []string
	var keyFile string
	c := &cobra.Command{
		Use:   "create FILE",
		Short: "Create a signed bundle of this binary, templates and packages",
		Long: "Create a signed bundle of this binary, templates and packages.\n\n" +
			"Run this on a host that runs `cloister up`. Install the bundle with `cloister install --bundle`, or\n" +
			"add its templates to a cluster with `cloister bundle import`. Both need --signed-by with the signing\n" +
			"key that this command prints.",
		Example: "  sudo cloister bundle create cloister.bundle\n  sudo cloister bundle create cloister.bundle --template base --template app --package xfsprogs.deb",
		Args:    command.Exactly(1, "the file to write"),
		RunE: func(c *cobra.Command, args []string) error {
			if keyFile == "" {
				keyFile = filepath.Join(homeDir(tc.Environ), ".config", "cloister", "bundle.key")
			}
			dir, err := os.MkdirTemp(filepath.Dir(args[0]), ".bundle-")
			if err != nil {
				return err
			}
			defer func() { _ = os.RemoveAll(dir) }() // its contents are in the bundle
			if dir, err = filepath.Abs(dir); err != nil {
				return err
			}
			if err := tc.fillBundle(c.Context(), dir, templates, packages); err != nil {
				return err
			}
			return tc.writeBundle(dir, args[0], keyFile, templates)
		},
	}
	templates = []string{"base"}
	config.ListVar(c.Flags(), &templates, "template", "t", "`name` of a template to include (repeatable); the first becomes the default template")
	config.ListVar(c.Flags(), &packages, "package", "", ".deb or .rpm `file` to install on each host (repeatable)")
	c.Flags().StringVar(&keyFile, "key", "", "signing key `file`, created if missing (default: ~/.config/cloister/bundle.key)")
	return c
}

// homeDir returns $HOME, or /root if it is unset.
func homeDir(environ []string) string {
	home := "/root"
	for _, kv := range environ {
		if value, is := strings.CutPrefix(kv, "HOME="); is && value != "" {
			home = value
		}
	}
	return home
}

// fillBundle copies the contents of a bundle into dir.
func (tc templateCommands) fillBundle(ctx context.Context, dir string, templates, packages []string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	files := map[string]string{self: bundle.Program}
	for _, p := range packages {
		files[p] = filepath.Join(bundle.Packages, filepath.Base(p))
	}
	for from, to := range files {
		if err := copyInto(from, filepath.Join(dir, to)); err != nil {
			return err
		}
	}
	cn, err := tc.Target.Connect()
	if err != nil {
		return err
	}
	node := tc.Target.Node()
	if len(templates) > 0 && (node == "" || !cn.Local) {
		return &command.StateError{Err: errors.New("exporting templates needs a local node: run this on a host that runs `cloister up`")}
	}
	for i, name := range templates {
		to := filepath.Join(dir, bundle.Template(i))
		if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil { //nolint:gosec // templates are not secret
			return err
		}
		started, err := cn.API.PushTemplate(ctx, name, client.PushTemplateRequest{Destination: "oci:" + to, Node: node})
		if err != nil {
			return cn.Check(err)
		}
		last, err := tc.followBuild(ctx, cn, started.BuildID)
		if err != nil {
			return err
		}
		if last.State == client.BuildFailed {
			return fmt.Errorf("write template %s: %s", name, last.Error)
		}
	}
	return nil
}

func copyInto(from, to string) error {
	source, err := os.Open(from) //nolint:gosec // the path comes from the user
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()                        // read-only
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil { //nolint:gosec // nothing secret
		return err
	}
	target, err := os.OpenFile(to, os.O_CREATE|os.O_WRONLY, 0o755) //nolint:gosec // inside our temporary directory
	if err != nil {
		return err
	}
	_, err = io.Copy(target, source)
	return errors.Join(err, target.Close())
}

func (tc templateCommands) writeBundle(dir, file, keyFile string, templates []string) error {
	key, err := bundle.Key(keyFile)
	if err != nil {
		return err
	}
	next := file + ".new"
	f, err := os.OpenFile(next, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o644) //nolint:gosec // the path comes from the user, and the file is not secret
	if err != nil {
		return err
	}
	err = bundle.Write(f, dir, bundle.Manifest{Version: tc.Version, Architecture: runtime.GOARCH, MadeAt: time.Now().UTC(), Templates: templates}, key)
	if err = errors.Join(err, f.Close()); err != nil {
		_ = os.Remove(next) // delete the partial file
		return err
	}
	if err := durable.Move(next, file); err != nil {
		return err
	}
	m, by, err := ReadBundle(file, "", "")
	if err != nil {
		return err
	}
	return tc.printBundle(&m, by)
}

// ReadBundle verifies a bundle and, if into is not empty, extracts it there. It returns the manifest and the signing key.
func ReadBundle(file, signer, into string) (bundle.Manifest, string, error) {
	f, err := os.Open(file) //nolint:gosec // the path comes from the user
	if err != nil {
		return bundle.Manifest{}, "", err
	}
	defer func() { _ = f.Close() }() // read-only
	m, by, err := bundle.Read(f, signer, into)
	if err != nil {
		return m, by, fmt.Errorf("bundle %s: %w", file, err)
	}
	return m, by, nil
}

func (tc templateCommands) printBundle(m *bundle.Manifest, by string) error {
	return tc.Print(map[string]any{"manifest": m, "signed_by": by}, func(w io.Writer) {
		var bytes int64
		for _, f := range m.Files {
			bytes += f.Bytes
		}
		command.Row(w, "version", m.Version+", "+m.Architecture)
		command.Row(w, "created", m.MadeAt.Local().Format(time.DateTime))
		command.Row(w, "templates", strings.Join(m.Templates, ", "))
		command.Row(w, "files", fmt.Sprintf("%d, %s", len(m.Files), command.Size(bytes)))
		command.Row(w, "signed by", by)
	})
}

func (tc templateCommands) bundleVerify() *cobra.Command {
	var signer string
	c := &cobra.Command{
		Use:   "verify FILE",
		Short: "Verify a bundle's hashes and signature, and show its contents",
		Example: "  cloister bundle verify cloister.bundle\n" +
			"  cloister bundle verify cloister.bundle --signed-by KEY",
		Args: command.Exactly(1, "one bundle"),
		RunE: func(_ *cobra.Command, args []string) error {
			m, by, err := ReadBundle(args[0], signer, "")
			if err != nil {
				return err
			}
			return tc.printBundle(&m, by)
		},
	}
	SignerFlag(c, &signer)
	return c
}

// SignerFlag adds --signed-by, the key that must have signed a bundle.
func SignerFlag(c *cobra.Command, at *string) {
	c.Flags().StringVar(at, "signed-by", "", "require a signature by this `key`, as printed by `bundle create`")
}

func (tc templateCommands) bundleImport() *cobra.Command {
	var signer string
	c := &cobra.Command{
		Use:     "import FILE --signed-by KEY",
		Short:   "Import the templates of a bundle into this cluster",
		Long:    "Verify a bundle and import its templates. Run this on a host that runs `cloister up`.",
		Example: "  sudo cloister bundle import cloister.bundle --signed-by KEY",
		Args:    command.Exactly(1, "one bundle"),
		RunE: func(c *cobra.Command, args []string) error {
			if signer == "" {
				return &command.UsageError{Err: errors.New("--signed-by KEY is required, because anyone can sign a bundle; `bundle create` prints the key")}
			}
			into := filepath.Join(tc.Target.DataDir, config.BundleDir)
			m, _, err := ReadBundle(args[0], signer, into)
			if err != nil {
				return err
			}
			for i, name := range m.Templates {
				if err := tc.startBuild(c.Context(), client.CreateTemplateRequest{Name: name, Sources: []string{"oci:" + filepath.Join(into, bundle.Template(i))}, Bare: true}, true); err != nil {
					return err
				}
			}
			return nil
		},
	}
	SignerFlag(c, &signer)
	return c
}
