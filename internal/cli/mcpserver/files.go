package mcpserver

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/filesystem"
)

const maxFileBytes = 16 << 20

// File selects a file. It is exported for the schema generator.
type File struct {
	Target
	Path string `json:"path" jsonschema:"a path in the sandbox; a relative one starts at the home directory"`
}

// fileBuffer rejects a file that is too large.
type fileBuffer struct{ data []byte }

func (b *fileBuffer) Write(p []byte) (int, error) {
	if len(b.data)+len(p) > maxFileBytes {
		return 0, fmt.Errorf("the file has more than %d MiB; use run_command", maxFileBytes>>20)
	}
	b.data = append(b.data, p...)
	return len(p), nil
}

func download(ctx context.Context, g *clientconn.Guest, path string) ([]byte, error) {
	var b fileBuffer
	err := g.Download(ctx, path, func() (io.Writer, error) { return &b, nil })
	return b.data, err
}

func readFile(ctx context.Context, g *clientconn.Guest, in File, out *result) error {
	data, err := download(ctx, g, in.Path)
	switch mime := http.DetectContentType(data); {
	case err != nil:
		return err
	case slices.Contains([]string{"image/png", "image/jpeg", "image/gif", "image/webp"}, mime):
		out.image(mime, data)
	case utf8.Valid(data):
		out.printf("%s", data)
	default:
		return fmt.Errorf("%s is neither UTF-8 text nor an image; use run_command", in.Path)
	}
	return nil
}

type writeInput struct {
	File
	Content string `json:"content"`
}

func writeFile(ctx context.Context, g *clientconn.Guest, in writeInput, out *result) error {
	path, err := g.Upload(ctx, in.Path, strings.NewReader(in.Content), int64(len(in.Content)))
	if err == nil {
		out.printf("wrote %d bytes to %s", len(in.Content), path)
	}
	return err
}

type editInput struct {
	File
	Old string `json:"old_text"`
	New string `json:"new_text"`
}

func editFile(ctx context.Context, g *clientconn.Guest, in editInput, out *result) error {
	data, err := download(ctx, g, in.Path)
	if err != nil {
		return err
	}
	if n := bytes.Count(data, []byte("\r\n")); n > 0 && n == bytes.Count(data, []byte("\n")) { // models write Unix line endings
		crlf := strings.NewReplacer("\r\n", "\r\n", "\n", "\r\n")
		in.Old, in.New = crlf.Replace(in.Old), crlf.Replace(in.New)
	}
	if n := bytes.Count(data, []byte(in.Old)); n != 1 {
		return fmt.Errorf("old_text occurs %d times in %s: expected exactly once", n, in.Path)
	}
	if bytes.Index(data, []byte(in.Old)) != bytes.LastIndex(data, []byte(in.Old)) {
		return fmt.Errorf("old_text has matches that overlap in %s: expected exactly one", in.Path)
	}
	return writeFile(ctx, g, writeInput{in.File, strings.Replace(string(data), in.Old, in.New, 1)}, out)
}

func listFiles(ctx context.Context, g *clientconn.Guest, in File, out *result) error {
	_, entries, err := g.List(ctx, in.Path, 1)
	for _, e := range entries {
		if e.GetType() == filesystem.FileType_FILE_TYPE_DIRECTORY {
			out.printf("%s/\n", e.GetName())
		} else {
			out.printf("%s (%d bytes)\n", e.GetName(), e.GetSize())
		}
	}
	return err
}
