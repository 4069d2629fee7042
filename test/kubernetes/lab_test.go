// Package kubernetes_test tests the Helm chart and its monitoring files. `make kubernetes-tools` installs the programs that it needs.
package kubernetes_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/cloister-dev/cloister/test/harness"
)

const (
	chartDir = "../../packaging/chart"
	// newTag is a number, which Helm must treat as a string.
	newTag = "20270101"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// tool returns the path of a program that test/script/install-tools provides.
func tool(t *testing.T, program string) string {
	t.Helper()
	path, err := exec.LookPath(filepath.Join(must(os.UserCacheDir()), "cloister/tools", program))
	if err != nil {
		path, err = exec.LookPath(program)
	}
	if err != nil {
		t.Fatalf("%v; run `make kubernetes-tools`", err)
	}
	return path
}

func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return strings.TrimSpace(string(out))
}

// lab is a Kubernetes cluster of the hosts k1 and k2. It has the images of the guide, with the chart's version and newTag as tags.
type lab struct {
	t     *testing.T
	net   *harness.Lab
	hosts []*harness.Host
	// newVersion is the version of the second image.
	newVersion string
}

func newLab(t *testing.T) *lab {
	t.Helper()
	l := &lab{t: t, net: harness.NewLab(t)}
	share := l.net.Share()
	for _, program := range []string{"etcd", "coredns", "traefik", "helm", "kubectl", "kubelet", "kube-proxy", "kube-apiserver", "kube-scheduler", "kube-controller-manager"} {
		run(t, "sh", "-c", `ln -L "$0" "$1" || cp "$0" "$1"`, tool(t, program), share)
	}
	run(t, "cp", "-r", filepath.Dir(chartDir), "testdata/kubernetes.sh", share)
	l.buildImages(share)
	l.hosts = []*harness.Host{l.net.Host("k1"), l.net.Host("k2")}
	t.Cleanup(l.logFailure)
	for i, h := range l.hosts {
		l.on(h, fmt.Sprintf("bash kubernetes.sh %d %s %s", i+1, l.hosts[0].Addr, l.hosts[1].Addr))
	}
	l.sh(`sed -i "s|^settings: {}|settings: {pool-min: 0, base-sources: 'dir:$PWD/tree'}|" packaging/chart/values.yaml`) // the lab has no registry
	l.until("kubectl wait --for=condition=Ready node/k1 node/k2")
	for i := range 4 { // one is a spare
		l.sh(fmt.Sprintf(`mkdir /srv/%[1]d; kubectl create -f - <<<'apiVersion: v1
kind: PersistentVolume
metadata: {name: disk%[1]d}
spec:
  capacity: {storage: 50Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /srv/%[1]d}
  nodeAffinity: {required: {nodeSelectorTerms: [matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [k1]}]]}}'`, i))
	}
	return l
}

func (l *lab) buildImages(share string) {
	var newer string
	newer, l.newVersion = harness.Variant(l.t, l.t.TempDir(), "b")
	release, _, _ := strings.Cut(l.newVersion, "+")
	for tag, binary := range map[string]string{release: harness.Binary(l.t), newTag: newer} {
		run(l.t, "go", "run", "../../packaging/image", filepath.Join(share, tag+".tar"), "registry.example.org/cloister:"+tag, runtime.GOARCH+"="+binary)
	}
	layer := filepath.Join(l.t.TempDir(), "layer")
	run(l.t, "tar", "cf", layer, "-C", filepath.Join(share, "tree"), ".")
	config := &v1.ConfigFile{OS: "linux", Architecture: runtime.GOARCH, RootFS: v1.RootFS{Type: "layers"}, Config: v1.Config{Entrypoint: []string{"/bin/sleep", "infinity"}}}
	pause := must(mutate.AppendLayers(must(mutate.ConfigFile(empty.Image, config)), must(tarball.LayerFromFile(layer))))
	if err := tarball.WriteToFile(filepath.Join(share, "pause.tar"), must(name.NewTag("lab.invalid/pause:1")), pause); err != nil {
		l.t.Fatal(err)
	}
}

func (l *lab) logFailure() {
	if l.t.Failed() {
		out, _ := l.hosts[0].Sh(`set +e; kubectl get pods -o wide; kubectl events | tail -n 20; kubectl logs --prefix --tail 15 -l app.kubernetes.io/name=cloister; journalctl -n 20`)
		l.t.Log(out)
	}
}

// try runs a script in the shared directory. The function admin runs the CLI in a server's pod.
func (l *lab) try(h *harness.Host, script string) (string, int) {
	return h.Sh("cd " + l.net.Share() + `; admin() { kubectl exec service/cloister-api -- cloister "$@"; }; ` + script)
}

func (l *lab) on(h *harness.Host, script string) string {
	l.t.Helper()
	out, code := l.try(h, script)
	if code != 0 {
		l.t.Fatalf("%s: %s: exit code %d\n%s", h.Name, script, code, out)
	}
	return strings.TrimSpace(out)
}

func (l *lab) sh(script string) string {
	l.t.Helper()
	return l.on(l.hosts[0], script)
}

// rejects checks that a script fails on k1 with a message.
func (l *lab) rejects(script, message string) {
	l.t.Helper()
	if out, code := l.try(l.hosts[0], script); code == 0 || !strings.Contains(out, message) {
		l.t.Fatalf("%s: exit code %d, want a failure with %q\n%s", script, code, message, out)
	}
}

// until repeats a script on k1 until it succeeds.
func (l *lab) until(script string) {
	l.t.Helper()
	for end := time.Now().Add(6 * time.Minute); time.Now().Before(end); <-time.After(3 * time.Second) {
		if _, code := l.try(l.hosts[0], script); code == 0 {
			return
		}
	}
	l.sh(script)
}
