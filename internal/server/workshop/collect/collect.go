// Package collect copies files from guests into one zip archive, with a folder for each guest.
//
// Guests are untrusted. Whatever names they report, every entry stays inside its folder on Linux, macOS and Windows, and no entry is a link.
// An Archive is not safe for concurrent use.
package collect

import (
	"archive/zip"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/server/guestio"
)

// The limits for one folder.
const (
	maxBytes    = 1 << 30
	maxEntries  = 20_000
	maxPath     = 1024
	maxProblems = 100
)

// guest reads files.
type guest interface {
	Stat(ctx context.Context, file string) (guestio.Entry, error)
	List(ctx context.Context, dir string) (string, []guestio.Entry, error)
	Read(ctx context.Context, file string, want http.Header) (*http.Response, error)
}

// Archive writes a zip archive.
type Archive struct {
	out      *zip.Writer
	problems map[string][]string
	hasWork  bool
}

// New starts an archive.
func New(to io.Writer) *Archive {
	return &Archive{out: zip.NewWriter(to), problems: make(map[string][]string)}
}

// Report records why a folder is missing or incomplete.
func (a *Archive) Report(folder string, err error) {
	folder = safeName(folder)
	lines := a.problems[folder]
	text := fmt.Sprintf("%s: %.500s", folder, strings.Join(strings.FieldsFunc(err.Error(), unicode.IsControl), " "))
	if len(lines) > maxProblems { // the last problem is retained, because it may have ended the copy
		lines = append(lines[:maxProblems-1], folder+": more problems are not listed")
	}
	a.problems[folder] = append(lines, text)
}

// Close adds the list of problems, if there are any, and completes the archive. If nothing was copied, it writes nothing and returns the
// problems as an error, so that a script does not proceed to delete the originals.
func (a *Archive) Close() error {
	var lines []string
	for _, folder := range slices.SortedFunc(maps.Keys(a.problems), byNumber) {
		lines = append(lines, a.problems[folder]...)
	}
	if !a.hasWork {
		return errdefs.Conflictf("nothing was collected: %s", summarize(lines))
	}
	if len(lines) > 0 {
		w, err := a.out.CreateHeader(&zip.FileHeader{Name: client.CollectProblemsFile, Modified: time.Now()})
		if err != nil {
			return err
		}
		if _, err := io.WriteString(w, strings.Join(lines, "\n")+"\n"); err != nil {
			return err
		}
	}
	return a.out.Close()
}

func summarize(problems []string) string {
	const shown = 3
	if more := len(problems) - shown; more > 0 {
		problems = append(problems[:shown:shown], fmt.Sprintf("and %d more", more))
	}
	return cmp.Or(strings.Join(problems, "; "), "there are no participants")
}

// create adds an entry for a guest's file or directory.
func (a *Archive) create(h *zip.FileHeader) (io.Writer, error) {
	a.hasWork = true
	return a.out.CreateHeader(h)
}

// byNumber orders folders by the number that they start with.
func byNumber(a, b string) int {
	digits := func(s string) int { return len(s) - len(strings.TrimLeft(s, "0123456789")) }
	return cmp.Or(digits(a)-digits(b), strings.Compare(a, b))
}

// Add copies a file, or the content of a directory, into a folder. It reports what it cannot copy, and continues.
func (a *Archive) Add(ctx context.Context, folder string, from guest, file string) {
	c := &copier{Archive: a, from: from, folder: folder}
	e, err := from.Stat(ctx, file)
	if err == nil {
		name := safeName(folder)
		if e.Kind != "directory" {
			name += "/" + safeName(e.Name)
		}
		err = c.copy(ctx, file, name, &e)
	}
	if err != nil {
		a.Report(folder, err)
	}
}

// copier fills one folder.
type copier struct {
	*Archive
	from           guest
	folder         string
	bytes, entries int64
	listed         int
}

// copy returns an error only if the rest of the folder must be skipped.
func (c *copier) copy(ctx context.Context, file, name string, e *guestio.Entry) error {
	if c.entries++; c.entries > maxEntries {
		return fmt.Errorf("stopped after %d files and directories", maxEntries)
	}
	var err error
	switch {
	case len(name) > maxPath:
		err = errors.New("skipped: the path is too long")
	case e.Kind == "link":
		err = fmt.Errorf("skipped: it is a symbolic link to %s", e.Target)
	case e.Kind == "directory":
		return c.copyDir(ctx, file, name, e.ModifiedAt)
	case e.Size > maxBytes-c.bytes:
		err = fmt.Errorf("skipped: the limit for one participant is %d GiB", maxBytes>>30)
	default:
		err = c.copyFile(ctx, file, name, e)
	}
	if err != nil {
		c.Report(c.folder, fmt.Errorf("%s: %w", file, err))
	}
	return ctx.Err()
}

func (c *copier) copyDir(ctx context.Context, dir, name string, modified time.Time) error {
	if _, err := c.create(&zip.FileHeader{Name: name + "/", Modified: modified}); err != nil {
		return err
	}
	_, entries, err := c.from.List(ctx, dir)
	if err != nil {
		c.Report(c.folder, fmt.Errorf("%s: %w", dir, err))
		return ctx.Err()
	}
	if c.listed += listBytes(entries); c.listed > maxListed {
		return fmt.Errorf("stopped at %s: too many files", dir)
	}
	taken := make(names)
	for i := range entries {
		if err := c.copy(ctx, path.Join(dir, entries[i].Name), name+"/"+taken.unique(entries[i].Name), &entries[i]); err != nil {
			return err
		}
	}
	return nil
}

// maxListed limits the memory for the directory listings of one folder, in bytes.
const maxListed = 32 << 20

func listBytes(entries []guestio.Entry) (n int) {
	const overhead = 100
	for i := range entries {
		n += overhead + len(entries[i].Name) + len(entries[i].Target)
	}
	return n
}

func (c *copier) copyFile(ctx context.Context, file, name string, e *guestio.Entry) error {
	var content io.Reader = http.NoBody
	if e.Size > 0 { // a pipe or a device has no size, and reading it could block
		resp, err := c.from.Read(ctx, file, nil)
		if err != nil {
			return err
		}
		defer func() { _ = resp.Body.Close() }() // only read
		content = resp.Body
	}
	w, err := c.create(&zip.FileHeader{Name: name, Method: zip.Deflate, Modified: e.ModifiedAt})
	if err != nil {
		return err
	}
	n, err := io.CopyN(w, content, max(0, e.Size))
	if c.bytes += n; err != nil {
		return fmt.Errorf("incomplete: %w", err)
	}
	return nil
}
