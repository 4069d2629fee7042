// Package internal_test checks the layout of the source tree.
package internal_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
)

const module = "github.com/cloister-dev/cloister/"

// layers lists the folders from the bottom up. A package may import from its own folder and from lower layers.
// docs/explanation/architecture.md describes each folder.
var layers = [][]string{
	{"client", "internal/lib", "packaging"},
	{"internal/core"},
	{"internal/rpc"},
	{"internal/guest"},
	{"internal/engine", "internal/image"},
	{"internal/node", "internal/proxy", "internal/server"},
	{"internal/daemon"},
	{"internal/installer"},
	{"internal/cli"},
	{"cmd", "examples", "packaging/pages", "packaging/prefetch"},
	{"test"},
}

// onlyImports narrows the rule for the public client and its examples, for the pure packages, and for the binaries that run in every sandbox,
// whose size matters. Each entry includes the packages below it.
var onlyImports = map[string][]string{
	"client":                    nil,
	"examples":                  {"client"},
	"internal/lib":              {"internal/lib"},
	"internal/core/types":       {"internal/core/errdefs"},
	"internal/server/scheduler": {"internal/core/errdefs", "internal/core/types"},
	"internal/guest":            {"internal/core/activity", "internal/guest", "internal/lib/closefds", "internal/lib/retry", "internal/lib/tartree", "internal/lib/workingset", "internal/rpc/gen", "internal/rpc/resume"},
	"internal/engine/gvisor":    {"internal/core/errdefs", "internal/core/types", "internal/engine", "internal/lib"},
	"cmd/cloister-guest":        {"internal/engine/qemu/vminit", "internal/guest"},
	"cmd/cloister-sentry":       {"internal/engine/gvisor/sentrymain"},
	"cmd/cloister-sshd":         {"internal/guest/sshd"},
}

// listed is the part of go list's output that the tests use.
type listed struct {
	ImportPath string
	Doc        string
	Imports    []string
	GoFiles    []string
}

func TestImports(t *testing.T) {
	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		folder, layer := folderOf(name)
		if folder == "" && len(p.GoFiles) > 0 {
			t.Errorf("%s is in no folder of the architecture", name)
		}
		for _, imported := range p.Imports {
			if imported, ours := strings.CutPrefix(imported, module); ours {
				if other, otherLayer := folderOf(imported); other != folder && otherLayer >= layer {
					t.Errorf("%s imports %s, which is not in a lower layer", name, imported)
				}
				for dir, allowed := range onlyImports {
					if within(name, dir) && !slices.ContainsFunc(allowed, func(a string) bool { return within(imported, a) }) {
						t.Errorf("%s imports %s; it may import only %q", name, imported, allowed)
					}
				}
			}
		}
	}
}

// The CLI for macOS and Windows must not depend on Linux system calls.
func TestClientCommandsArePortable(t *testing.T) {
	out, err := exec.Command("env", "GOOS=windows", "go", "list", "-deps", "-f", "{{.ImportPath}} {{.Imports}}", "../cmd/cloister").Output()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	for line := range strings.Lines(string(out)) {
		if name, imports, _ := strings.Cut(line, " "); strings.Contains(imports, "golang.org/x/sys/unix") {
			t.Errorf("the CLI for Windows depends on %s, which imports x/sys/unix", name)
		}
	}
}

// The binary disables http.ProxyFromEnvironment, so a transport with it would ignore the operator's proxy.
func TestTransportsUseEnvproxy(t *testing.T) {
	use := regexp.MustCompile(`(?m)^[^/\n]*http\.ProxyFromEnvironment`)
	for _, p := range listPackages(t) {
		name := strings.TrimPrefix(p.ImportPath, module)
		if name == "internal/lib/envproxy" || within(name, "internal/guest") || within(name, "test") {
			continue
		}
		if use.MatchString(sourceOf(t, p)) {
			t.Errorf("%s uses http.ProxyFromEnvironment; use envproxy.For", name)
		}
	}
}

func TestPackageComments(t *testing.T) {
	for _, p := range listPackages(t) {
		if p.Doc == "" && len(p.GoFiles) > 0 && !strings.Contains(p.ImportPath, "/internal/rpc/gen/") {
			t.Errorf("%s has no package comment", p.ImportPath)
		}
	}
}

// sourceOf returns the text of a package's files, without its tests.
func sourceOf(t *testing.T, p listed) string {
	t.Helper()
	var all strings.Builder
	for _, file := range p.GoFiles {
		text, err := os.ReadFile(filepath.Join("..", strings.TrimPrefix(p.ImportPath, module), file))
		if err != nil {
			t.Fatal(err)
		}
		all.Write(text)
	}
	return all.String()
}

func TestOnlyAdmissionEntersTheQueue(t *testing.T) {
	for _, p := range listPackages(t) {
		if enters := strings.Contains(sourceOf(t, p), ".Queue.Enter("); enters != (p.ImportPath == module+"internal/server/admission") {
			t.Errorf("%s calls Queue.Enter: %t; only package admission may", p.ImportPath, enters)
		}
	}
}

func TestSandboxManagerDoesNotGrow(t *testing.T) {
	const limit = 135
	all := listPackages(t)
	p := all[slices.IndexFunc(all, func(p listed) bool { return p.ImportPath == module+"internal/server/sandboxes" })]
	if n := len(regexp.MustCompile(`(?m)^func \(\w+ \*?Manager\)`).FindAllString(sourceOf(t, p), -1)); n == 0 || n > limit {
		t.Errorf("sandboxes.Manager has %d methods, and the limit is %d; give a group of them a type of its own", n, limit)
	}
}

var goList = sync.OnceValues(exec.Command("go", "list", "-json=ImportPath,Doc,Imports,GoFiles", "../...").Output)

func listPackages(t *testing.T) []listed {
	t.Helper()
	out, err := goList()
	if err != nil {
		t.Fatalf("go list: %v", err)
	}
	var all []listed
	for dec := json.NewDecoder(bytes.NewReader(out)); ; {
		var p listed
		if err := dec.Decode(&p); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatal(err)
		}
		all = append(all, p)
	}
}

// folderOf returns the most specific folder that contains the package, and its layer.
func folderOf(name string) (folder string, layer int) {
	for i, folders := range layers {
		for _, dir := range folders {
			if within(name, dir) && len(dir) > len(folder) {
				folder, layer = dir, i
			}
		}
	}
	return folder, layer
}

func within(name, dir string) bool { return name == dir || strings.HasPrefix(name, dir+"/") }
