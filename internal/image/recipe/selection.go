package recipe

import (
	"io/fs"
	"slices"
	"strings"

	mode "github.com/tonistiigi/dchapes-mode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// maxFiles limits the number of files in one COPY.
	maxFiles = 1 << 20
	// emptyName is the archive name of a directory whose files were all excluded.
	emptyName = "empty"
)

// Selection is the files of one COPY.
type Selection struct {
	// From is the step's source path within the archive.
	From string
	// Directory means that the destination must be a directory.
	Directory bool
	// Bytes is the size of all files.
	Bytes int64
	// Warning explains why no files were selected, which Docker does not treat as an error.
	Warning  string
	entries  []entry
	archives []string // the entries to unpack
	context  *Context
}

// Empty reports whether there is nothing to copy, not even a directory. The caller then skips the step.
func (s *Selection) Empty() bool { return len(s.entries) == 0 }

// entry is a file, directory or link of an archive.
type entry struct {
	name string // in the archive
	at   string // in the context; empty for a here-document
	info fs.FileInfo
	link string // the target of a symbolic link
	// content is the data of a here-document.
	content []byte
	// change is an optional permission change.
	change *mode.Set
}

// size returns the length of the entry's data.
func (e entry) size() int64 {
	switch {
	case e.info == nil:
		return int64(len(e.content))
	case e.info.Mode().IsRegular():
		return e.info.Size()
	}
	return 0
}

// Select finds the files of a source. Symbolic links below the source are preserved, but the source itself may be a link within the
// context. Sockets and other special files are skipped. Errors: ErrInvalid if a source without a pattern does not exist, and I/O errors.
func (c *Context) Select(src *Source) (*Selection, error) {
	s, err := c.find(src)
	if err != nil || src.Mode == "" {
		return s, err
	}
	change, err := mode.ParseWithUmask(src.Mode, 0)
	if err != nil {
		return nil, errdefs.Invalidf("--chmod=%s: %v", src.Mode, err)
	}
	for i := range s.entries {
		s.entries[i].change = &change
	}
	return s, nil
}

func (c *Context) find(src *Source) (*Selection, error) {
	if err := c.stop(); err != nil {
		return nil, err
	}
	s := &Selection{context: c}
	if src.Name != "" {
		s.From, s.Bytes = src.Name, int64(len(src.Content))
		s.entries = []entry{{name: src.Name, content: src.Content}}
		return s, nil
	}
	exclude, err := newExcluded(src.Exclude)
	if err != nil {
		return nil, err
	}
	w := &walk{context: c, exclude: exclude, add: src.Add, into: s, seen: map[string]int{}}
	if isPattern(src.Path) {
		err = w.pattern(src.Path)
	} else {
		err = w.literal(src.Path)
	}
	if err != nil {
		return nil, err
	}
	slices.SortFunc(s.entries, func(a, b entry) int { return strings.Compare(a.name, b.name) })
	return s, nil
}

// With returns the step for a planned COPY, given its selection and the selection's hash.
func (p Planned) With(s *Selection, hash string) Step {
	step := p.Step
	step.Args = slices.Clone(step.Args)
	step.Args[0], step.FilesHash = literal(s.From), hash
	if s.Directory && !isDir(step.Args[1]) {
		step.Args[1] += "/"
	}
	if len(s.archives) > 0 {
		step.Type, step.Args = Unpack, append(step.Args, s.archives...)
	}
	return step
}

// isPattern also checks for braces. They are literal for path.Match, but a pattern for the agent that unpacks the archive.
func isPattern(name string) bool { return strings.ContainsAny(name, `*?[{\`) }
