package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// tinyPrograms returns the commands in a TinyTree.
func tinyPrograms() []string {
	return []string{"bash", "sh", "cat", "head", "sleep", "sync", "rm", "uname", "tail", "sha256sum", "md5sum", "mkdir", "mv", "chmod"}
}

// TinyTree creates a root file system with a shell, a few commands and the given commands, all copied from the test host. It is quick to
// pack as a template.
func TinyTree(tb testing.TB, commands ...string) string {
	tb.Helper()
	dir := tb.TempDir()
	files := map[string]string{} // sources by path in the tree
	for _, name := range append(tinyPrograms(), commands...) {
		path, err := exec.LookPath(name)
		if err != nil {
			tb.Fatal(err)
		}
		files["bin/"+name] = path
		for _, lib := range libraries(tb, path) {
			files[lib] = lib
			if !strings.HasPrefix(lib, "/lib") && !strings.HasPrefix(lib, "/usr/lib") {
				files["lib/"+filepath.Base(lib)] = lib // the tree lacks the host's ld.so.cache
			}
		}
	}
	copyFiles(tb, dir, files)
	for _, name := range []string{"etc", "tmp", "proc", "sys", "dev", "root", "home", "var"} {
		if err := os.MkdirAll(filepath.Join(dir, name), 0o755); err != nil { //nolint:gosec // likewise
			tb.Fatal(err)
		}
	}
	return dir
}

// CompilerTree is a TinyTree with the test host's gcc. It has only the headers and libraries that the C file source needs.
func CompilerTree(tb testing.TB, source string, commands ...string) string {
	tb.Helper()
	gcc := func(args ...string) []string {
		out, err := exec.CommandContext(tb.Context(), "/usr/bin/gcc", args...).Output() //nolint:gosec // the test's own command
		if err != nil {
			tb.Fatalf("gcc %v: %v; `test/script/install-deps test` installs it", args, err)
		}
		return strings.Fields(string(out))
	}
	programs := slices.Concat([]string{"/usr/bin/gcc"}, gcc("-print-prog-name=cc1"), gcc("-print-prog-name=collect2"))
	paths := slices.Concat(programs, gcc("-print-file-name=liblto_plugin.so"), gcc("-O2", "-M", source),
		gcc("-Wl,--trace,--unresolved-symbols=ignore-all", "-o", filepath.Join(tb.TempDir(), "program"), source))
	for _, program := range programs {
		paths = append(paths, libraries(tb, program)...)
	}
	dir, files := TinyTree(tb, append(commands, "as", "ld")...), map[string]string{}
	for _, path := range paths {
		if strings.HasPrefix(path, "/usr/") || strings.HasPrefix(path, "/lib") {
			files[path] = path
		}
	}
	copyFiles(tb, dir, files)
	return dir
}

// copyFiles copies files of the test host into dir. files has their sources by path in dir.
func copyFiles(tb testing.TB, dir string, files map[string]string) {
	tb.Helper()
	for to, from := range files {
		to = filepath.Join(dir, to)
		raw, err := os.ReadFile(from) //nolint:gosec // a binary of the test host
		if err == nil {
			err = os.MkdirAll(filepath.Dir(to), 0o755) //nolint:gosec // every user in the guest needs access
		}
		if err == nil {
			err = os.WriteFile(to, raw, 0o755) //nolint:gosec // in the test's own directory
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
}

// libraries returns the shared libraries of a dynamically linked program. ldd would start four processes for the same list.
func libraries(tb testing.TB, program string) []string {
	tb.Helper()
	cmd := exec.CommandContext(tb.Context(), program) //nolint:gosec // a binary of the test host
	cmd.Env = []string{"LD_TRACE_LOADED_OBJECTS=1"}
	out, err := cmd.Output()
	if err != nil {
		tb.Fatalf("list the libraries of %s: %v", program, err)
	}
	return regexp.MustCompile(`/\S+\.so\S*`).FindAllString(string(out), -1)
}
