package e2e_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/cloister-dev/cloister/test/harness"
	"github.com/cloister-dev/cloister/test/registry"
)

// registries starts a public and a private registry, each with a small image. It returns the environment variables with which the tests
// find them.
func registries(t *testing.T) []string {
	t.Helper()
	const password = "open-sesame"
	img, open, closed := tinyImage(t), registry.New(t, ""), registry.New(t, password)
	open.Push("tiny:latest", img)
	pushTaskImages(t, open)
	closed.Push("team/tiny:v1", img)
	return []string{"E2E_REGISTRY=" + open.Addr, "E2E_PRIVATE_REGISTRY=" + closed.Addr, "E2E_PRIVATE_PASSWORD=" + password}
}

// tinyImage returns a TinyTree image with a second layer, which hides a file of the first layer.
func tinyImage(t *testing.T) v1.Image {
	t.Helper()
	tree := harness.TinyTree(t)
	if err := os.WriteFile(filepath.Join(tree, "gone"), []byte("layer one\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	second := t.TempDir()
	for file, text := range map[string]string{".wh.gone": "", "from-image": "layer two\n"} {
		if err := os.WriteFile(filepath.Join(second, file), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	return registry.Image(t, v1.Config{Env: []string{"PATH=/bin:/usr/bin", "FROM_IMAGE=yes"}, User: "nobody", WorkingDir: "/nowhere"}, tree, second)
}

// pushTaskImages pushes images that differ in their USER and WORKDIR.
func pushTaskImages(t *testing.T, to *registry.Registry) {
	t.Helper()
	tree := harness.TinyTree(t, "chmod", "setsid", "touch")
	const passwd = "root:x:0:0::/root:/bin/bash\nada:x:1000:1000::/home/ada:/bin/bash\n"
	if err := os.WriteFile(filepath.Join(tree, "etc/passwd"), []byte(passwd), 0o644); err != nil {
		t.Fatal(err)
	}
	for tag, config := range map[string]v1.Config{
		"latest": {Env: []string{"HOME=/home/ada", "USER=ada"}, User: "1000:1000", WorkingDir: "/var"}, "root": {}, "unlisted": {User: "4321", WorkingDir: "/var"},
	} {
		to.Push("task:"+tag, registry.Image(t, config, tree))
	}
	server := t.TempDir()
	for name, text := range map[string]string{
		"etc/ssh/ssh_host_rsa_key": "known", "etc/machine-id": "known", "usr/local/bin/tool": "", "home/user/report": "",
		"usr/bin/ssh-keygen": "#!/bin/sh\necho $$new >/etc/ssh/ssh_host_rsa_key", "etc/init.d/web": "#!/bin/sh\n: >/started", "etc/rc2.d/S01web": "",
		"etc/init.d/dead": "#!/bin/sh\n[ $1 = start ] # status_of_proc", "etc/rc2.d/S01dead": "",
	} {
		file, mode := filepath.Join(server, name), os.FileMode(0o644)
		if strings.HasPrefix(text, "#!") {
			mode = 0o755
		}
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, []byte(text), mode)); err != nil {
			t.Fatal(err)
		}
	}
	if tmp := filepath.Join(server, "tmp"); errors.Join(os.Mkdir(tmp, 0o700), os.Chmod(tmp, os.ModeSticky|0o777)) != nil {
		t.Fatal("cannot create", tmp)
	}
	to.Push("task:server", registry.Image(t, v1.Config{User: "ada", WorkingDir: "/tmp"}, harness.TinyTree(t, "stat", "id"), tree, server))
}
