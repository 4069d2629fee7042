package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/installer/bundle"
)

// bundleDir is the directory of the unpacked bundle.
func (w *worker) bundleDir() string { return filepath.Join(w.cfg.DataDir, config.BundleDir) }

// lacksBundle reports whether the desired bundle is missing from the host.
func (w *worker) lacksBundle() bool {
	if w.request.Bundle == "" {
		return false
	}
	text, err := os.ReadFile(filepath.Join(w.bundleDir(), bundle.ManifestFile))
	return err != nil || bundle.Sum(text) != w.request.Bundle
}

// unpack extracts the bundle and installs its packages.
func (w *worker) unpack(ctx context.Context) error {
	f, err := os.Open(w.request.BundleFile)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }() // opened for reading
	if _, _, err := bundle.Read(f, w.request.Signer, w.bundleDir()); err != nil {
		return err
	}
	found, err := filepath.Glob(filepath.Join(w.bundleDir(), bundle.Packages, "*"))
	if err != nil {
		return err
	}
	args := preflight.ReadSystem().InstallFilesCommand(found)
	if len(args) == 0 {
		return nil
	}
	if out, err := exec.CommandContext(ctx, args[0], args[1:]...).CombinedOutput(); err != nil { //nolint:gosec // packages from a signed bundle
		return fmt.Errorf("install packages: %w: %s", err, out)
	}
	return nil
}

// buildTemplates builds the bundle's templates that the cluster lacks. The server builds the first one itself.
func (w *worker) buildTemplates(ctx context.Context) error {
	own := w.client()
	defer own.Close()
	for i, name := range w.request.Templates {
		if _, err := own.GetTemplate(ctx, name); i == 0 || err == nil {
			continue
		}
		w.progress("building template " + name)
		started, err := own.CreateTemplate(ctx, client.CreateTemplateRequest{Name: name, Sources: []string{"oci:" + filepath.Join(w.bundleDir(), bundle.Template(i))}, Bare: true})
		if err != nil {
			return fmt.Errorf("build template %s: %w", name, err)
		}
		for b, err := range own.FollowBuild(ctx, started.BuildID) {
			if err == nil && b.State == client.BuildFailed {
				err = errors.New(b.Error)
			}
			if err != nil {
				return fmt.Errorf("build template %s: %w", name, err)
			}
		}
	}
	return nil
}
