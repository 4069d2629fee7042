package guest

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// bashPath is the shell that clients run commands with, even if the image lacks it.
const bashPath = "/bin/bash"

// program returns the executable and the argv for a command.
func program(name string, args []string, dir string, env []string) (path string, argv []string, err error) {
	if name == bashPath {
		if _, err := os.Stat(bashPath); errors.Is(err, fs.ErrNotExist) {
			return otherShell(args, defaultPath)
		}
	}
	path, err = findProgram(name, dir, env)
	return path, append([]string{name}, args...), err
}

// restorePath makes a login shell's command search path first, although the profile resets PATH. The profile's directories follow, because
// a PATH that lacks them works at E2B. The command's line numbers do not change.
func restorePath(args []string, path string) []string {
	if len(args) < 3 || args[0] != "-l" || args[1] != "-c" {
		return args
	}
	quoted := "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
	args = slices.Clone(args)
	args[2] = `[ "$PATH" = ` + quoted + ` ] || PATH=` + quoted + `:$PATH; ` + args[2]
	return args
}

// otherShell finds a substitute for /bin/bash in the search path, and translates the arguments for it.
func otherShell(args []string, search string) (path string, argv []string, err error) {
	for _, name := range []string{"bash", "sh", "ash", "busybox"} {
		if path = findShell(name, search); path == "" {
			continue
		}
		if name == "bash" {
			return path, append([]string{bashPath}, args...), nil
		}
		return path, plainArgs(args), nil
	}
	return "", nil, errors.New("the image has no shell: install bash, or at least sh")
}

// findShell returns the path of a shell, or "". The shell also runs root's commands, so it skips files that another user may have provided.
func findShell(name, search string) string {
	for _, dir := range filepath.SplitList(search) {
		path, err := findProgram(name, "/", []string{"PATH=" + dir})
		var file syscall.Stat_t
		if err != nil || syscall.Lstat(path, &file) != nil {
			continue
		}
		parent, err := os.Stat(dir)
		if err == nil && (parent.Mode()&0o002 == 0 || file.Uid == 0 && file.Mode&0o002 == 0) {
			return path
		}
	}
	return ""
}

// plainArgs translates bash arguments into the argv of a POSIX shell. It drops long options, which are specific to bash. A login shell is
// requested with a leading '-' in the name, which every shell supports.
func plainArgs(args []string) []string {
	argv := []string{"sh"}
	for i, arg := range args {
		if len(arg) < 2 || arg[0] != '-' || arg == "--" {
			return append(argv, args[i:]...)
		}
		long := strings.HasPrefix(arg, "--")
		if arg == "--login" || !long && strings.Contains(arg, "l") {
			argv[0] = "-sh"
		}
		if rest := strings.ReplaceAll(arg, "l", ""); !long && rest != "-" {
			argv = append(argv, rest)
		}
	}
	return argv
}
