package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/node/s3"
)

const (
	extension  = ".tar.zst.age"
	timeLayout = "20060102T150405Z"
)

// namePattern matches generated names. A scheduled backup's name has the start of its cluster's ID, and never the host name, which a
// restore changes.
var namePattern = regexp.MustCompile(`^cloister-(\d{8}T\d{6}Z)(?:-auto-([0-9a-f]{8}))?(-all)?` + regexp.QuoteMeta(extension) + `$`)

// Name returns the file name of a backup that a user creates.
func Name(at time.Time) string { return "cloister-" + at.UTC().Format(timeLayout) + extension }

// WholeName marks a generated name as that of a backup with the node's data.
func WholeName(name string) string { return strings.TrimSuffix(name, extension) + "-all" + extension }

func scheduledName(at time.Time, cluster string, whole bool) string {
	name := "cloister-" + at.UTC().Format(timeLayout) + "-auto-" + cluster + extension
	if whole {
		return WholeName(name)
	}
	return name
}

// File is a backup with a generated name.
type File struct {
	Name      string    `json:"name"`
	CreatedAt time.Time `json:"created_at"`
	Bytes     int64     `json:"bytes"`
	// ScheduledBy is the start of the ID of the cluster whose schedule created it, or empty if a user did.
	ScheduledBy string `json:"scheduled_by,omitempty"`
	// All means that its name marks it as having the node's data. Those of 0.4 have no mark.
	All bool `json:"all,omitempty"`
}

// Location is a directory, or a prefix in an S3 bucket.
type Location struct {
	path   string
	bucket *s3.Bucket // nil for a directory
}

// CheckPath rejects text that would silently name another file: one with a control character, as from a script with CRLF line endings, or
// a URL other than s3://. Errors: ErrInvalid.
func CheckPath(text string) error {
	if strings.ContainsFunc(text, unicode.IsControl) {
		return errdefs.Invalidf("the location %q contains a control character; check the line endings of your script", text)
	}
	if strings.Contains(text, "://") && !strings.HasPrefix(text, config.S3Scheme) {
		return errdefs.Invalidf("the location %q must be a path, or start with %s in lowercase", text, config.S3Scheme)
	}
	return nil
}

// Split splits a path or an s3:// URL into a location and a file name. The name is empty for a directory, for text that ends in a
// slash, and for a URL whose last element has no dot.
func Split(text string) (location, name string) {
	if rest, ok := strings.CutPrefix(text, config.S3Scheme); ok {
		if dir, file := path.Split(rest); dir != "" && strings.Contains(file, ".") {
			return config.S3Scheme + dir, file
		}
		return text, ""
	}
	if info, err := os.Stat(text); err == nil && info.IsDir() || strings.HasSuffix(text, "/") {
		return text, ""
	}
	return filepath.Dir(text), filepath.Base(text)
}

// NewLocation returns the location with a path or an s3://BUCKET/PREFIX URL. cfg has the endpoint and the keys. Errors: ErrInvalid.
func NewLocation(text string, cfg *config.Config) (*Location, error) {
	rest, inBucket := strings.CutPrefix(text, config.S3Scheme)
	if !inBucket {
		dir, err := filepath.Abs(text)
		return &Location{path: dir}, err
	}
	name, prefix, _ := strings.Cut(rest, "/")
	bucket, err := s3.New(s3.Config{
		Endpoint: cfg.S3Endpoint, Bucket: name, Prefix: prefix, Region: cfg.S3Region, Addressing: s3.Addressing(cfg.S3Addressing),
		AccessKey: cfg.S3AccessKey, SecretKey: cfg.S3SecretKey, SessionToken: cfg.S3SessionToken,
	})
	return &Location{path: text, bucket: bucket}, err
}

// Path returns the path or URL of a file in the location.
func (l *Location) Path(name string) string { return strings.TrimSuffix(l.path, "/") + "/" + name }

// Put stores what write produces. The file appears only if write succeeds. Errors: ErrConflict if it exists.
func (l *Location) Put(ctx context.Context, name string, write func(io.Writer) error) error {
	if l.bucket != nil {
		return l.upload(ctx, name, write)
	}
	if _, err := os.Lstat(l.Path(name)); err == nil {
		return errdefs.Conflictf("%s already exists: choose another name, or name only the directory", l.Path(name))
	}
	if err := os.Mkdir(l.path, 0o700); err != nil && !errors.Is(err, fs.ErrExist) { // a missing parent is a typo or an unmounted disk
		return err
	}
	return durable.Replace(l.Path(name), 0o600, func(f *os.File) error { return write(f) })
}

// errUpload stops an upload. The S3 client would treat io.ErrUnexpectedEOF as the end of the file, so it never gets the real error.
var errUpload = errors.New("the backup was not completed")

func (l *Location) upload(ctx context.Context, name string, write func(io.Writer) error) error {
	if sizes, _ := l.bucket.Sizes(ctx, name); sizes[name] > 0 { // the keys may allow only writes
		return errdefs.Conflictf("%s already exists: choose another name, or name only the prefix", l.Path(name))
	}
	r, w := io.Pipe()
	uploaded := make(chan error, 1)
	go func() {
		err := l.bucket.Put(ctx, name, r, -1, nil)
		_ = r.CloseWithError(err)
		uploaded <- err
	}()
	if err := write(w); err != nil {
		_ = w.CloseWithError(errUpload)
		<-uploaded
		return err
	}
	_ = w.Close()
	return <-uploaded
}

// Open opens a file. Errors: ErrNotFound.
func (l *Location) Open(ctx context.Context, name string) (io.ReadCloser, error) {
	if l.bucket != nil {
		return l.bucket.Get(ctx, name, 0, nil)
	}
	f, err := os.Open(l.Path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errdefs.NotFoundf("%s does not exist", l.Path(name))
	}
	return f, err
}

// List returns the backups with generated names, oldest first. Errors: ErrNotFound.
func (l *Location) List(ctx context.Context) ([]File, error) {
	sizes, err := l.sizes(ctx)
	if err != nil {
		return nil, fmt.Errorf("list backups: %w", err)
	}
	var out []File
	for name, size := range sizes {
		if m := namePattern.FindStringSubmatch(name); m != nil {
			if at, err := time.Parse(timeLayout, m[1]); err == nil {
				out = append(out, File{Name: name, CreatedAt: at, Bytes: size, ScheduledBy: m[2], All: m[3] != ""})
			}
		}
	}
	slices.SortFunc(out, func(a, b File) int { return strings.Compare(a.Name, b.Name) })
	return out, nil
}

func (l *Location) sizes(ctx context.Context) (map[string]int64, error) {
	if l.bucket != nil {
		return l.bucket.Sizes(ctx, "cloister-")
	}
	files, err := os.ReadDir(l.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errdefs.NotFoundf("%s does not exist", l.path)
	}
	if err != nil {
		return nil, err
	}
	out := make(map[string]int64, len(files))
	for _, f := range files {
		if info, err := f.Info(); err == nil { // otherwise it was just deleted
			out[f.Name()] = info.Size()
		}
	}
	return out, nil
}

func (l *Location) remove(ctx context.Context, name string) error {
	if l.bucket != nil {
		return l.bucket.Remove(ctx, name)
	}
	return os.Remove(l.Path(name))
}
