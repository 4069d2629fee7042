package roster

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"strings"
	"unicode/utf8"

	"golang.org/x/text/encoding/htmlindex"

	"github.com/cloister-dev/cloister/internal/lib/textfile"
	"github.com/cloister-dev/cloister/internal/lib/xlsx"
)

// readRows returns the non-empty rows of a workbook or a text file.
func readRows(raw []byte, encoding string, report *Report) ([]row, error) {
	if bytes.HasPrefix(raw, []byte("\xd0\xcf\x11\xe0")) {
		return nil, errors.New("this is an .xls or password-protected workbook: save it as .xlsx or CSV")
	}
	if !xlsx.Is(raw) {
		text, err := decode(raw, encoding, report)
		if err != nil {
			return nil, err
		}
		if rows := recipients(text, report); rows != nil {
			return rows, nil
		}
		return split(text)
	}
	sheet, err := xlsx.Read(raw)
	if err != nil {
		return nil, fmt.Errorf("expected an .xlsx workbook or CSV: %w", err)
	}
	report.addf("Sheet: %.80s", sheet.Name)
	if len(sheet.Others) > 0 {
		report.addf("Sheets ignored: %.400s", strings.Join(sheet.Others, ", "))
	}
	var rows []row
	for _, r := range sheet.Rows {
		rows = appendRow(rows, r.Number, r.Cells)
	}
	return rows, nil
}

// decode converts the file to UTF-8. It falls back to Windows-1252, the default of spreadsheets in Western Europe and the Americas.
func decode(raw []byte, label string, report *Report) (string, error) {
	fallback, err := htmlindex.Get(cmp.Or(label, "windows-1252"))
	if err != nil {
		return "", fmt.Errorf("encoding %.40q: expected a name such as windows-1250, windows-1251, shift_jis or gbk", label)
	}
	text, err := textfile.Decode(raw)
	switch {
	case err != nil:
		return "", err
	case utf8.Valid(text):
		report.addf("Encoding: Unicode")
		return string(text), nil
	case label == "":
		report.EncodingAssumed = true
		report.addf("Encoding: windows-1252 was assumed, because the file is not Unicode; if names look wrong, specify the encoding")
	default:
		report.addf("Encoding: %s", label)
	}
	return fallback.NewDecoder().String(string(text))
}

// appendRow normalizes the white space in a row, and appends the row unless it is empty.
func appendRow(rows []row, line int, cells []string) []row {
	used := 0
	for i, c := range cells {
		if cells[i] = strings.Join(strings.Fields(strings.TrimPrefix(c, "'")), " "); cells[i] != "" { // spreadsheets mark text cells with a leading apostrophe
			used = i + 1
		}
	}
	if used == 0 {
		return rows
	}
	return append(rows, row{line, cells[:used]})
}
