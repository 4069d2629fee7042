package recipe

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// maxListed limits the entries of a listed context. maxListedPath limits one path, in bytes.
	maxListed     = 250_000
	maxListedPath = 4096
	// maxListedIgnore limits its .dockerignore, in bytes, because each path is matched against every pattern.
	maxListedIgnore = 64 << 10
	// listedMode is the mode of all entries. Browsers do not expose permissions, and scripts must be executable.
	listedMode = 0o755
)

// errElsewhere is returned for an attempt to read a file of a listed context.
var errElsewhere = errors.New("only the name of the file is known here")

// ListContext returns a context for remote files, given their paths and the text of their .dockerignore. Its selections support Members,
// but not Hash or Archive. An error from stop aborts a selection. Errors: ErrInvalid.
func ListContext(paths []string, ignore string, stop func() error) (*Context, error) {
	if len(ignore) > maxListedIgnore {
		return nil, errdefs.Invalidf(".dockerignore of %d bytes: expected at most %d", len(ignore), maxListedIgnore)
	}
	left, err := newIgnored(".dockerignore", []byte(ignore))
	if err != nil {
		return nil, err
	}
	all := listed{".": {name: ".", dir: true}}
	for _, name := range paths {
		if !fs.ValidPath(name) || len(name) > maxListedPath {
			return nil, errdefs.Invalidf("file %.200q: expected a path below the build context, such as src/main.py", name)
		}
		if _, err := all.add(name, false); err != nil {
			return nil, err
		}
	}
	for _, f := range all {
		slices.SortFunc(f.below, func(a, b fs.DirEntry) int { return strings.Compare(a.Name(), b.Name()) })
	}
	return &Context{root: listedRoot{all}, ignore: left, stop: stop}, nil
}

// listed is a file system of names without contents or links, by path.
type listed map[string]*listedFile

// add returns the entry for a path, creating it and its parents if necessary.
func (l listed) add(name string, dir bool) (*listedFile, error) {
	if f, exists := l[name]; exists {
		if f.dir != dir {
			return nil, errdefs.Invalidf("%.200q is both a file and a directory", name)
		}
		return f, nil
	}
	if len(l) > maxListed {
		return nil, errdefs.Invalidf("more than %d files and directories; build with `cloister template build`", maxListed)
	}
	above := "."
	if before, _, ok := strings.CutLast(name, "/"); ok {
		above = before
	}
	parent, err := l.add(above, true)
	if err != nil {
		return nil, err
	}
	f := &listedFile{name: path.Base(name), dir: dir}
	l[name], parent.below = f, append(parent.below, fs.FileInfoToDirEntry(f))
	return f, nil
}

func (listed) Open(string) (fs.File, error) { return nil, errElsewhere }

func (l listed) Stat(name string) (fs.FileInfo, error) {
	if f, exists := l[name]; exists {
		return f, nil
	}
	return nil, &fs.PathError{Op: "stat", Path: name, Err: fs.ErrNotExist}
}

func (l listed) ReadDir(name string) ([]fs.DirEntry, error) {
	if _, err := l.Stat(name); err != nil {
		return nil, err
	}
	return l[name].below, nil
}

// listedRoot adapts listed to the directory interface.
type listedRoot struct{ all listed }

func (listedRoot) Name() string                             { return "that you selected" }
func (r listedRoot) FS() fs.FS                              { return r.all }
func (r listedRoot) Lstat(name string) (fs.FileInfo, error) { return r.all.Stat(name) }
func (listedRoot) Readlink(string) (string, error)          { return "", fs.ErrInvalid }
func (listedRoot) Open(string) (*os.File, error)            { return nil, errElsewhere }
func (listedRoot) Close() error                             { return nil }

type listedFile struct {
	name  string
	dir   bool
	below []fs.DirEntry
}

func (f *listedFile) Name() string     { return f.name }
func (f *listedFile) IsDir() bool      { return f.dir }
func (*listedFile) Size() int64        { return 0 }
func (*listedFile) ModTime() time.Time { return archiveTime() }
func (*listedFile) Sys() any           { return nil }

func (f *listedFile) Mode() fs.FileMode {
	if f.dir {
		return fs.ModeDir | listedMode
	}
	return listedMode
}

// Member is a file or directory of a selection, for a client that writes the archive itself.
type Member struct {
	// Name is the name in the archive. A directory's name has a trailing slash.
	Name string
	Mode int64
	// Path is the file's path in the context. If it is empty, Content has the text of a here-document.
	Path, Content string
}

// Members returns the archive's entries in order.
func (s *Selection) Members() []Member {
	out := make([]Member, 0, len(s.entries))
	for _, e := range s.entries {
		h := e.header()
		m := Member{Name: h.Name, Mode: h.Mode, Content: string(e.content)}
		if !e.mode().IsDir() {
			m.Path = e.at
		}
		out = append(out, m)
	}
	return out
}
