package e2e_test

import (
	"compress/gzip"
	"path/filepath"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// slimDebian archives a sandbox's files without the tools, the account and the permissions of a template.
const slimDebian = `set -e
SUDO_FORCE_REMOVE=yes dpkg --purge sudo iproute2 jq less iputils-ping socat openssh-client fuse3 curl
userdel -rf user
chmod -R go-w,-t /usr/local
tar -cf /tmp/slim.tar -C / --exclude=cloister-guest --exclude=sudoers.d --exclude=usr/share/doc --exclude=usr/share/locale bin etc $(cd /; echo lib*) sbin usr var --no-recursion run tmp`

// TestTemplateEnvironment checks what programs can observe in base, from Debian packages and from a registry, and in a template built from
// each. It installs packages from Debian's archive.
func TestTemplateEnvironment(t *testing.T) {
	here := filepath.Join(harness.Root(), "test", "e2e")
	debian := harness.Start(t, harness.Debian, "--pool-min", "0", "--pool-max", "0")
	harness.InstallPackages(t, here)
	checks := filepath.Join("environment", "environment.test.mjs")
	t.Run("debian", func(t *testing.T) { runNode(t, here, debian.Env(), checks) })
	t.Run("registry", func(t *testing.T) {
		d := harness.Start(t, "--base-sources", serveSlimDebian(t, debian), "--pool-min", "0", "--pool-max", "0")
		runNode(t, here, d.Env(), checks)
	})
}

// serveSlimDebian returns the reference of an image in a registry of the test.
func serveSlimDebian(t *testing.T, d *harness.Daemon) string {
	t.Helper()
	return registry.New(t, "").Push("slim:latest", slimImage(t, d))
}

// slimImage returns an image of slimDebian, with the given files of the host.
func slimImage(t *testing.T, d *harness.Daemon, hostFiles ...string) v1.Image {
	t.Helper()
	return slimImageAfter(t, d, "", hostFiles...)
}

// slimImageAfter is slimImage with the changes of a script.
func slimImageAfter(t *testing.T, d *harness.Daemon, script string, hostFiles ...string) v1.Image {
	t.Helper()
	id, archive := mustCLI(t, d, "sandbox", "create", "--timeout", "30m"), filepath.Join(t.TempDir(), "slim.tar")
	for _, file := range hostFiles {
		mustCLI(t, d, "sandbox", "cp", "--user", "root", file, id+":"+file)
	}
	mustCLI(t, d, "sandbox", "exec", "--user", "root", id, "--", "bash", "-c", script+"\n"+slimDebian)
	mustCLI(t, d, "sandbox", "cp", id+":/tmp/slim.tar", archive)
	mustCLI(t, d, "sandbox", "kill", id)
	files, err := tarball.LayerFromFile(archive, tarball.WithCompressionLevel(gzip.NoCompression))
	if err != nil {
		t.Fatal(err)
	}
	img, err := mutate.AppendLayers(empty.Image, files)
	if err != nil {
		t.Fatal(err)
	}
	return img
}
