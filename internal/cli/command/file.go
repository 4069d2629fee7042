package command

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
	"github.com/cloister-dev/cloister/internal/rpc/clientconn"
)

// ReadFile reads a file, or standard input for "-". It fails if there are more than limit bytes.
func (a *App) ReadFile(file string, limit int64) ([]byte, error) {
	from := a.In
	if file != "-" {
		f, err := os.Open(file) //nolint:gosec // the path comes from the user
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }() // read-only
		from = f
	}
	raw, err := io.ReadAll(io.LimitReader(from, limit+1))
	if err == nil && int64(len(raw)) > limit {
		err = fmt.Errorf("file is larger than %s", Size(limit))
	}
	return raw, err
}

// WriteCSV writes rows as CSV, with spreadsheet formulas escaped. Output that is not ASCII starts with a byte order mark, without which Excel
// misreads it.
func WriteCSV(to io.Writer, rows [][]string) error {
	if strings.ContainsFunc(strings.Join(slices.Concat(rows...), ""), func(r rune) bool { return r > unicode.MaxASCII }) {
		if _, err := io.WriteString(to, "\ufeff"); err != nil {
			return err
		}
	}
	w := csv.NewWriter(to)
	for _, row := range rows {
		cells := make([]string, 0, len(row))
		for _, c := range row {
			cells = append(cells, textfile.EscapeCSVCell(c))
		}
		_ = w.Write(cells) // Flush reports write errors
	}
	w.Flush()
	return w.Error()
}

// Download saves a stream to a new file, or to standard output for "-". The file appears only once it is complete.
func (a *App) Download(file string, open func(*clientconn.Conn) (io.ReadCloser, error)) error {
	if file == "-" {
		return a.downloadTo(a.Out, open)
	}
	if _, err := os.Lstat(file); err == nil {
		return &StateError{Err: fmt.Errorf("%s already exists: delete it, or choose another name", file)}
	}
	f, err := os.CreateTemp(filepath.Dir(file), ".cloister-download-")
	if err != nil {
		return &UsageError{Err: err}
	}
	if err := errors.Join(a.downloadTo(f, open), f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := durable.Move(f.Name(), file); err != nil {
		return err
	}
	return a.Print(map[string]string{"file": file}, func(w io.Writer) { Row(w, file) })
}

func (a *App) downloadTo(to io.Writer, open func(*clientconn.Conn) (io.ReadCloser, error)) error {
	cn, err := a.Target.Connect()
	if err != nil {
		return err
	}
	from, err := open(cn)
	if err != nil {
		return cn.Check(err)
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, from.Close())
}

// Notes prints lines to standard error.
func (a *App) Notes(lines ...string) {
	for _, line := range lines {
		_, _ = fmt.Fprintln(a.Err, clientconn.Printable(line))
	}
}

// EncodingVar adds --encoding to a command that reads a roster.
func EncodingVar(c *cobra.Command, at *string) {
	c.Flags().StringVar(at, "encoding", "", "`encoding` of a CSV file that is not Unicode, such as windows-1250 (default windows-1252)")
}
