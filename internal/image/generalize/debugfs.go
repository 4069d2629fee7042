package generalize

import (
	"context"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

// File types, as the first two digits of an octal mode.
const regular, directory, symlink = "10", "04", "12"

// The limits for a file system with a directory loop or a huge tree.
const maxRuns, maxScriptBytes = 300, 1 << 20

// editor reads a file system with debugfs, and collects changes for apply. After its first error, it does nothing.
type editor struct {
	run    Tool
	script strings.Builder
	runs   int
	err    error
}

func (e *editor) debugfs(ctx context.Context, script string, options ...string) string {
	if e.runs++; e.runs > maxRuns || e.script.Len() > maxScriptBytes {
		e.err = fmt.Errorf("too many files to delete after %d directories", e.runs)
	}
	if e.err != nil {
		return ""
	}
	out, code, err := e.run(ctx, script, "debugfs", append(options, "-f", "-")...)
	if e.err = err; code != 0 {
		e.err = fmt.Errorf("debugfs exited with status %d: %.300q", code, out)
	}
	return out
}

// list returns the type of each file in a directory, by name. A missing directory is empty.
func (e *editor) list(ctx context.Context, dir string) map[string]string {
	return parseListing(e.debugfs(ctx, `ls -p "`+dir+"\"\n"))
}

// listed matches /INODE/MODE/UID/GID/NAME/SIZE/, unless the name is unsafe in a script.
var listed = regexp.MustCompile(`(?m)^/[1-9]\d*/(\d\d)\d{4}/-?\d+/-?\d+/([^/"\x00-\x1f]+)/\d*/$`)

func parseListing(text string) map[string]string {
	out := make(map[string]string)
	for _, m := range listed.FindAllStringSubmatch(text, -1) {
		if m[2] != "." && m[2] != ".." {
			out[m[2]] = m[1]
		}
	}
	return out
}

// remove deletes the files and trees in a directory that match a pattern.
func (e *editor) remove(ctx context.Context, dir string, patterns ...string) {
	const maxPath = 1024 // debugfs would read the rest of a very long line as another command
	for name, kind := range e.list(ctx, dir) {
		file, command := path.Join(dir, name), "rm"
		if len(file) > maxPath || !slices.ContainsFunc(patterns, func(p string) bool { ok, _ := path.Match(p, name); return ok }) {
			continue
		}
		if kind == directory {
			e.remove(ctx, file, "*")
			command = "rmdir"
		}
		e.script.WriteString(command + ` "` + file + "\"\n")
	}
}

// truncate empties a file, which retains its owner, mode and SELinux label.
func (e *editor) truncate(file string) {
	fmt.Fprintf(&e.script, "punch %s 0\nset_inode_field %[1]s size 0\n", file)
}

func (e *editor) apply(ctx context.Context) error {
	e.debugfs(ctx, e.script.String(), "-w")
	return e.err
}
