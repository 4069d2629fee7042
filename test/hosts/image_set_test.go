package hosts_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/mutate"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/emulator"
	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

const (
	setRegistry = "127.0.0.1:5000"
	setBytes    = 2 << 20
	// fakeAPK leaves another result each time that it runs.
	fakeAPK = "#!/bin/bash\nsleep 1; echo $SRANDOM$RANDOM >/etc/tools; mkdir -p /opt; echo installed >/opt/tool\n"
)

// imageSet is a registry of sibling images. Each one's own layer has its name, and a large file that all have.
type imageSet struct {
	t        *testing.T
	registry *registry.Registry
	base     v1.Image
	// more are further files for the next images.
	more []string
}

func newImageSet(t *testing.T, hosts ...*harness.Machine) *imageSet {
	t.Helper()
	tree := harness.TinyTree(t, "stat")
	err := errors.Join(os.WriteFile(tree+"/bin/apk", []byte(fakeAPK), 0o755), os.Mkdir(tree+"/src", 0o755), os.WriteFile(tree+"/src/a", nil, 0o644),
		os.Chown(tree+"/src", 197609, 197121), os.Chown(tree+"/src/a", 1<<17, 1<<31), os.Mkdir(tree+"/opt", 0o755))
	if err != nil {
		t.Fatal(err)
	}
	s := &imageSet{t: t, registry: registry.New(t, ""), base: registry.Image(t, v1.Config{}, tree)}
	for _, m := range hosts {
		s.registry.Serve(m.Listen(t.Context(), setRegistry))
	}
	return s
}

// build pushes a sibling, and creates a template from it.
func (s *imageSet) build(c *harness.Cluster, name string, flags ...string) {
	s.t.Helper()
	mustRun(s.t, c.Server, append([]string{"template", "create", name, "--from", s.push(name)}, flags...)...)
}

func (s *imageSet) push(name string) (image string) {
	s.t.Helper()
	dir := s.t.TempDir()
	err := os.WriteFile(dir+"/large", pattern(setBytes), 0o644)
	for _, file := range append(s.more, "name") {
		file = filepath.Join(dir, file)
		err = errors.Join(err, os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(name), 0o644))
	}
	own, layersErr := registry.Image(s.t, v1.Config{}, dir).Layers()
	img, appendErr := mutate.AppendLayers(s.base, own...)
	if err := errors.Join(err, layersErr, appendErr); err != nil {
		s.t.Fatal(err)
	}
	s.registry.Push(name, img)
	return setRegistry + "/" + name
}

// start creates a sandbox with pairs of metadata, and checks its files.
func (s *imageSet) start(c *harness.Cluster, name string, metadata ...string) (id string) {
	s.t.Helper()
	req := client.CreateSandboxRequest{Template: name, TimeoutSeconds: 900, Metadata: map[string]string{}}
	for i := 0; i < len(metadata); i += 2 {
		req.Metadata["cloister.dev/"+metadata[i]] = metadata[i+1]
	}
	id = persist(s.t, func(ctx context.Context) (client.Sandbox, error) { return c.Client().CreateSandbox(ctx, req) }).ID
	s.check(c, id, name)
	return id
}

func (s *imageSet) check(c *harness.Cluster, id, name string) {
	s.t.Helper()
	out, code := try(s.t, c.Server, "sandbox", "exec", id, "cat /name; sha256sum /large")
	hasAll(s.t, out, code, 0, fmt.Sprintf("%s%x", name, sha256.Sum256(pattern(setBytes))))
}

func TestImageSet(t *testing.T) {
	t.Parallel()
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Flags: append(harness.ContainerFlags(), "--storage", "image", "--storage-size", "6GiB")})
	set := newImageSet(t, c.Server)
	sh := func(id, script string) string { return cliOn(t, c.Server, "sandbox", "exec", "-u", "root", id, script) }
	toolsOf := func(name string, more ...string) string {
		set.more = more
		set.build(c, name)
		id := set.start(c, name)
		defer mustRun(t, c.Server, "sandbox", "kill", id)
		return sh(id, "cat /etc/tools")
	}
	if _, err := c.Client().CreateTemplate(t.Context(), client.CreateTemplateRequest{Name: "concurrent", Sources: []string{set.push("concurrent")}}); err != nil {
		t.Fatal(err)
	}
	first := toolsOf("first")
	if sh(set.start(c, "concurrent"), "cat /etc/tools") != first {
		t.Error("concurrent siblings each ran the package manager")
	}
	if got := toolsOf("sibling", "usr/local/bin/app", "opt/app/main"); got != first || set.registry.Downloads.Load() != 7 {
		t.Errorf("a sibling has the installation %s after %d downloads; want %s, and the base layer once", got, set.registry.Downloads.Load(), first)
	}
	if toolsOf("configured", "etc/apk/repositories") == first || toolsOf("covered", "opt/tool") == first {
		t.Error("an installation was reused over other files")
	}

	for _, engine := range []string{"gvisor", "container"} {
		id := set.start(c, "sibling", "engine", engine)
		sh(id, "echo more >>/src/a && mkdir /src/b")
		mustRun(t, c.Server, "sandbox", "pause", "--files", id)
		mustRun(t, c.Server, "sandbox", "resume", id)
		if got := sh(id, "stat -c %u:%g /src /src/a && rm -r /src"); got != "197609:197121\n131072:2147483648" {
			t.Errorf("%s: the large owners are %q", engine, got)
		}
		mustRun(t, c.Server, "sandbox", "kill", id)
	}

	dir := t.TempDir()
	if err := os.WriteFile(dir+"/passphrase", []byte("correct horse battery\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	mustRun(t, c.Server, "backup", "create", "--all", dir+"/all.age", "--backup-passphrase-file", dir+"/passphrase")
	mustRun(t, c.Server, "down", "--purge", "--yes")
	c.Server.Kill()
	mustRun(t, c.Server, "restore", dir+"/all.age", "--backup-passphrase-file", dir+"/passphrase")
	set.start(c, "sibling")
	toolsOf("restored")
}

func TestImageSetOnQEMU(t *testing.T) {
	kernel := emulator.Package(t, "amd64", "linux-image-cloud-amd64")
	c := harness.NewCluster(t, harness.Shape{AllInOne: true, Disk: "8G", XFS: true, Flags: []string{"--kernel-dir", kernel}})
	set := newImageSet(t, c.Server)
	set.build(c, "first")
	set.build(c, "sibling")
	set.start(c, "sibling", "engine", "qemu")
}

// imageDir returns where a host stores the image of a template.
func imageDir(t *testing.T, c *harness.Cluster, m *harness.Machine, template string) string {
	t.Helper()
	found := persist(t, func(ctx context.Context) (client.Template, error) { return c.Client().GetTemplate(ctx, template) })
	return filepath.Join(m.DataDir(), "node/images/images", strings.TrimPrefix(found.Builds[0].ImageDigest, "sha256:"))
}
