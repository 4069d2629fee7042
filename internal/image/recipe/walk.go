package recipe

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// walk collects the entries of a selection.
type walk struct {
	context *Context
	exclude *ignored
	add     bool // unpack archives
	into    *Selection
	seen    map[string]int // index by name; a later entry replaces an earlier one
}

// found is a source's file or directory, at a path without symbolic links.
type found struct {
	at   string
	info fs.FileInfo
}

// lookup resolves a path in the context.
func (w *walk) lookup(name string) (found, error) {
	at, err := w.context.resolve(name)
	if err != nil {
		return found{}, err
	}
	info, err := w.context.root.Lstat(at)
	return found{at, info}, err
}

// literal selects a file under its own name, or a directory recursively.
func (w *walk) literal(name string) error {
	f, err := w.lookup(name)
	if errors.Is(err, fs.ErrNotExist) {
		return w.missing(name)
	}
	if err != nil {
		return err // names the path
	}
	w.into.From = name
	if !f.info.IsDir() {
		left, err := w.excludesSource(f, name)
		if err != nil || left {
			return errors.Join(err, w.missing(name))
		}
		return w.file(f, name)
	}
	if err := w.tree(f.at, name); err != nil || len(w.into.entries) > 0 {
		return err
	}
	if name != "." {
		return w.missing(name)
	}
	w.empty(f.info, fmt.Sprintf("%q copies nothing: the build context %s is empty, or .dockerignore excludes all of it", name, w.context.root.Name()))
	return nil
}

// missing returns an error that explains why a source was not found.
func (w *walk) missing(name string) error {
	root := w.context.root
	info, err := root.Lstat(name)
	switch {
	case err != nil:
		return errdefs.Invalidf("%q: no such file in the build context %s", name, root.Name())
	case info.Mode()&fs.ModeSymlink != 0:
		to, _ := root.Readlink(name) // only for the message
		return errdefs.Invalidf("%q is a link to %q: no such file in the build context %s", name, to, root.Name())
	}
	return errdefs.Invalidf("%q: .dockerignore or --exclude excludes it from the build context", name)
}

// pattern selects matches as Docker does: files under their base names, and the contents of directories. No match is not an error, so COPY
// package.json package-lock.json* ./ copies whatever exists.
func (w *walk) pattern(name string) error {
	matches, err := w.matches(name)
	if err != nil {
		return err
	}
	w.into.From, w.into.Directory = ".", true
	if len(matches) == 1 && !matches[0].info.IsDir() && !isPattern(path.Base(matches[0].name)) {
		w.into.From, w.into.Directory = path.Base(matches[0].name), false // a single file may get the destination's name
	}
	var dir fs.FileInfo
	for _, m := range matches {
		switch {
		case !m.info.IsDir():
			err = w.file(m.found, path.Base(m.name))
		case m.left:
			dir = m.info
		default:
			dir, err = m.info, w.tree(m.at, ".")
		}
		if err != nil {
			return err
		}
	}
	if len(w.into.entries) > 0 {
		return nil
	}
	w.into.Warning = fmt.Sprintf("%q copies nothing: no file in the build context %s matches it", name, w.context.root.Name())
	if dir != nil {
		w.empty(dir, w.into.Warning)
	}
	return nil
}

// match is one match of a pattern. left means that it is a directory that --exclude matches.
type match struct {
	found
	name string
	left bool
}

func (w *walk) matches(pattern string) ([]match, error) {
	names, err := fs.Glob(w.context.root.FS(), pattern)
	if err != nil {
		return nil, errdefs.Invalidf("%q: %v", pattern, err)
	}
	slices.Sort(names)
	var out []match
	for _, name := range names {
		if left, err := w.context.excludes(name); err != nil || left && !w.context.ignore.mayReinclude(name) {
			if err != nil {
				return nil, err
			}
			continue
		}
		f, err := w.lookup(name)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, w.missing(name)
		}
		if err != nil {
			return nil, err
		}
		left, err := w.excludesSource(f, name)
		if err != nil {
			return nil, err
		}
		if !left || f.info.IsDir() {
			out = append(out, match{f, name, left})
		}
	}
	return out, nil
}

// excludesSource reports whether the source itself is excluded. Docker's manual applies --exclude to it too, although BuildKit checks only
// paths below a directory. Exceptions apply only to those paths.
func (w *walk) excludesSource(f found, name string) (bool, error) {
	if !f.info.IsDir() {
		if left, err := w.context.excludes(f.at); err != nil || left {
			return left, err
		}
	} else if len(w.exclude.exceptions) > 0 {
		return false, nil
	}
	left, err := w.exclude.excludes(path.Base(name))
	if err != nil || left {
		return left, err
	}
	return w.exclude.excludes(name)
}

// empty selects an empty directory, so that the step still creates the destination.
func (w *walk) empty(dir fs.FileInfo, why string) {
	w.into.From, w.into.Directory, w.into.Warning = emptyName, true, why
	w.into.entries = []entry{{name: emptyName, info: dir}}
}

// file adds a file under a name.
func (w *walk) file(f found, name string) error {
	if w.add {
		archive, err := w.context.isArchive(f.at)
		if err != nil {
			return err
		}
		if archive {
			w.into.archives = append(w.into.archives, name)
		}
	}
	return w.entry(f.at, name, f.info)
}

// tree adds a directory under name. The name "." adds only its contents.
func (w *walk) tree(top, name string) error {
	return fs.WalkDir(w.context.root.FS(), top, func(at string, d fs.DirEntry, err error) error {
		below := at
		if top != "." {
			below = cmp.Or(strings.TrimPrefix(strings.TrimPrefix(at, top), "/"), ".")
		}
		left, all, matchErr := w.excludes(at, below)
		switch {
		case matchErr != nil:
			return matchErr
		case all && d.IsDir():
			return fs.SkipDir
		case left && errors.Is(err, fs.ErrPermission):
			return nil
		case err != nil:
			return err
		case left, below == "." && name == ".":
			return nil
		}
		return w.below(top, name, below)
	})
}

// excludes reports whether a path is excluded, and whether everything below it is too. .dockerignore matches the path in the context, and
// --exclude the path below the source.
func (w *walk) excludes(at, below string) (left, all bool, err error) {
	if left, err = w.context.excludes(at); err != nil || left {
		return left, left && !w.context.ignore.mayReinclude(at), err
	}
	left, err = w.exclude.excludes(below)
	return left, left && !w.exclude.mayReinclude(below), err
}

// below adds a path below a directory, preceded by any of its parents that were excluded.
func (w *walk) below(top, name, below string) error {
	in := path.Join(name, below)
	if parent := path.Dir(below); below != "." && path.Join(name, parent) != "." {
		if _, exists := w.seen[path.Join(name, parent)]; !exists {
			if err := w.below(top, name, parent); err != nil {
				return err
			}
		}
	}
	at := path.Join(top, below)
	info, err := w.context.root.Lstat(at)
	if err != nil {
		return err
	}
	return w.entry(at, in, info)
}

// entry adds a file, directory or symbolic link. It skips other types, such as sockets.
func (w *walk) entry(at, name string, info fs.FileInfo) (err error) {
	e := entry{name: name, at: at, info: info}
	switch {
	case info.Mode()&fs.ModeSymlink != 0:
		if e.link, err = w.context.root.Readlink(at); err != nil {
			return err
		}
	case !info.IsDir() && !info.Mode().IsRegular():
		return nil
	}
	if i, twice := w.seen[name]; twice {
		w.into.Bytes += e.size() - w.into.entries[i].size()
		w.into.entries[i] = e
		return nil
	}
	if len(w.into.entries) >= maxFiles {
		return errdefs.Invalidf("more than %d files in one COPY; list unneeded files in .dockerignore", maxFiles)
	}
	w.seen[name] = len(w.into.entries)
	w.into.entries = append(w.into.entries, e)
	w.into.Bytes += e.size()
	return nil
}
