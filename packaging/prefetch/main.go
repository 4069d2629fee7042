// Command prefetch does the work of `make up` that needs the daemon's settings, while the daemon is still compiling. After its first
// argument, it takes the flags of `cloister up`.
//
//	prefetch template            bootstraps the Debian system of the default template into the daemon's cache, if that is its source
//	prefetch needs-first-sentry  exits with 0 if the data directory may have checkpoints of 0.1 to 0.3, and otherwise with 1
package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentry"
	"github.com/cloister-dev/cloister/internal/image"
	"github.com/cloister-dev/cloister/internal/image/registry"
)

func main() {
	if len(os.Args) < 2 || os.Args[1] != "template" && os.Args[1] != "needs-first-sentry" {
		fmt.Fprintln(os.Stderr, "usage: prefetch template|needs-first-sentry [FLAG...]")
		os.Exit(2) //nolint:forbidigo // this is main
	}
	if os.Args[1] == "needs-first-sentry" {
		if !needsFirstSentry(os.Args[2:], os.Environ()) {
			os.Exit(1) //nolint:forbidigo // this is main
		}
		return
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := prefetch(ctx, os.Args[2:], os.Environ())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "prefetch:", err)
		os.Exit(1) //nolint:forbidigo // this is main
	}
}

// needsFirstSentry reports whether the node has a sentry of that version: those releases leave one, and later ones delete it once it is
// unused.
func needsFirstSentry(args, environ []string) bool {
	flags := pflag.NewFlagSet("prefetch", pflag.ContinueOnError)
	flags.ParseErrorsAllowlist.UnknownFlags = true
	config.Flags(flags)
	if flags.Parse(args) != nil {
		return false // the daemon reports the error
	}
	dir := config.Host{}.Locate(flags, environ).DataDir
	return sentry.NewStore(filepath.Join(dir, "node", "bin"), "").Has(types.FirstGVisor)
}

func prefetch(ctx context.Context, args, environ []string) (err error) {
	flags := pflag.NewFlagSet("prefetch", pflag.ContinueOnError)
	config.Flags(flags)
	if flags.Parse(args) != nil {
		return nil // a flag such as --env-file can change any setting, so the daemon builds the template itself
	}
	cfg, err := config.Load(flags, environ)
	if err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(cfg.DataDir, "server")); !errors.Is(err, fs.ErrNotExist) {
		return err // only the first start builds the template
	}
	work, err := os.MkdirTemp("", "cloister-prefetch-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	store, err := image.New(image.Config{Dir: work, CacheDir: cfg.CacheDir, Registry: registry.Config{ResponseTimeout: cfg.RegistryTimeout}})
	if err != nil {
		return err
	}
	return store.Prefetch(ctx, image.Request{Sources: cfg.BaseSources, Username: cfg.RegistryUsername, Password: cfg.RegistryPassword})
}
