package clientconn

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

// Volume gives access to a volume's files, whether or not a sandbox mounts it.
type Volume struct {
	conn *Conn
	client.Volume
}

// Volume opens a volume by name or ID.
func (c *Conn) Volume(ctx context.Context, ref string) (*Volume, error) {
	v, err := c.API.GetVolume(ctx, ref)
	if err != nil {
		return nil, c.Check(err)
	}
	if v.Token == "" {
		return nil, &client.APIError{StatusCode: http.StatusForbidden, Message: c.viewOnlyMessage("volumes")}
	}
	return &Volume{conn: c, Volume: v}, nil
}

// openFile makes an upload writable by every user of a sandbox, like those of the SDKs.
const openFile = 0o666

// permit returns the query that sets a mode.
func permit(mode int) url.Values { return url.Values{"mode": {strconv.Itoa(mode)}} }

// volumeEntry is a file as the content API describes it.
type volumeEntry struct {
	Name, Type, Path, Target string
	Size                     int64
	Mode                     uint32
	Mtime                    time.Time
}

func (e *volumeEntry) info() *filesystem.EntryInfo {
	out := &filesystem.EntryInfo{Name: e.Name, Path: e.Path, Size: e.Size, Mode: e.Mode, ModifiedTime: timestamppb.New(e.Mtime)}
	switch e.Type {
	case "file":
		out.Type = filesystem.FileType_FILE_TYPE_FILE
	case "directory":
		out.Type = filesystem.FileType_FILE_TYPE_DIRECTORY
	case "symlink":
		out.Type = filesystem.FileType_FILE_TYPE_SYMLINK
	}
	return out
}

// volumeRequest is a request to the content API for one path.
type volumeRequest struct {
	// op is the method and the endpoint, as in "GET file".
	op, path string
	query    url.Values
	body     io.Reader
	// length is the body's length, or -1 if unknown.
	length int64
}

// do sends a request. A non-2xx response is a *client.APIError.
func (v *Volume) do(ctx context.Context, r *volumeRequest) (*http.Response, error) {
	method, part, _ := strings.Cut(r.op, " ")
	query := url.Values{"path": {r.path}}
	maps.Copy(query, r.query)
	req, err := http.NewRequestWithContext(ctx, method, v.conn.base+"/volumecontent/"+url.PathEscape(v.ID)+"/"+part+"?"+query.Encode(), r.body)
	if err != nil {
		return nil, err
	}
	if req.ContentLength = r.length; r.length == 0 {
		req.Body = http.NoBody // otherwise 0 means an unknown length
	}
	req.Header.Set("Authorization", "Bearer "+v.Token)
	resp, err := success(v.conn.http.Do(req))
	if err != nil {
		return nil, v.conn.Check(err) // the error already names the path
	}
	return resp, nil
}

func (v *Volume) entry(ctx context.Context, r *volumeRequest) (*filesystem.EntryInfo, error) {
	resp, err := v.do(ctx, r)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }() // read below
	var e volumeEntry
	if err := json.NewDecoder(resp.Body).Decode(&e); err != nil {
		return nil, fmt.Errorf("%s: read response: %w", r.path, err)
	}
	return e.info(), nil
}

// Stat returns information about a path.
func (v *Volume) Stat(ctx context.Context, remote string) (*filesystem.EntryInfo, error) {
	return v.entry(ctx, &volumeRequest{op: "GET path", path: remote})
}

// IsDir reports whether a path is a directory. It returns false on any error.
func (v *Volume) IsDir(ctx context.Context, remote string) bool {
	e, err := v.Stat(ctx, remote)
	return err == nil && e.GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY
}

// Upload writes length bytes of r, or all of r if length is -1, to a file and returns its absolute path.
func (v *Volume) Upload(ctx context.Context, remote string, r io.Reader, length int64) (string, error) {
	e, err := v.entry(ctx, &volumeRequest{op: "PUT file", path: remote, query: permit(openFile), body: io.NopCloser(r), length: length})
	return e.GetPath(), err
}

// Put is like Upload, and also sets the permissions and the modification time.
func (v *Volume) Put(ctx context.Context, remote string, r io.Reader, a Attributes) error {
	_, err := v.entry(ctx, &volumeRequest{op: "PUT file", path: remote, query: a.query(), body: io.NopCloser(r), length: a.Length})
	return err
}

// Download copies a file to the writer that open returns. It calls open only after a successful response.
func (v *Volume) Download(ctx context.Context, remote string, open func() (io.Writer, error)) error {
	resp, err := v.do(ctx, &volumeRequest{op: "GET file", path: remote})
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // read below
	w, err := open()
	if err != nil {
		return err
	}
	if _, err := io.Copy(w, resp.Body); err != nil {
		return fmt.Errorf("download %s: %w", remote, err)
	}
	return nil
}

// PutTree creates a directory and its parents, and extracts a tar stream into it.
func (v *Volume) PutTree(ctx context.Context, remote string, tar io.Reader) error {
	resp, err := v.do(ctx, &volumeRequest{op: "PUT tree", path: remote, query: url.Values{"times": {"true"}}, body: io.NopCloser(tar), length: -1})
	if err != nil {
		return err
	}
	return resp.Body.Close()
}

// Tree returns a directory's contents as a tar stream, which the caller must close.
func (v *Volume) Tree(ctx context.Context, remote string) (io.ReadCloser, error) {
	resp, err := v.do(ctx, &volumeRequest{op: "GET tree", path: remote, query: url.Values{"links": {"true"}}})
	if err != nil {
		return nil, err
	}
	return resp.Body, nil
}
