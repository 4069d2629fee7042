package imagename

import (
	"encoding/csv"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// maxTitleLines is how many lines can precede the header of a list.
const maxTitleLines = 10

// ParseList reads a file with one name on each line, or a table with a column such as "image". It ignores blank lines and comments, and
// returns the lines that it took for titles. Errors: ErrInvalid.
func ParseList(raw []byte) (names []Name, titles []string, err error) {
	text, err := textfile.Decode(raw)
	if err != nil {
		return nil, nil, errdefs.Invalidf("%v", err)
	}
	lines := strings.Split(strings.NewReplacer("\r", "\n", "\ufeff", "", "\u200b", "", "\x1a", "").Replace(string(text)), "\n")
	h := findHeader(lines)
	h.joinRows(lines[h.line+1:])
	for i, line := range lines {
		cell := h.cell(line, i)
		if cell == "" || isHeader(cell) {
			continue
		}
		n, err := ParseListed(cell)
		switch {
		case err == nil && (i > h.line || strings.ContainsAny(cell, ":/")):
			names = append(names, n)
		case i < h.line, h.line < 0 && len(names) == 0 && !strings.ContainsAny(strings.TrimSuffix(strings.ReplaceAll(cell, ": ", ""), ":"), ":/,;\t"):
			titles = append(titles, cell)
		default:
			return nil, nil, fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return names, titles, nil
}

// ParseListed is Parse for a place where a path, such as oci:/srv/app, is a likely mistake.
func ParseListed(text string) (Name, error) {
	n, err := Parse(text)
	if err == nil && strings.HasSuffix(n.Registry, ":") {
		return Name{}, errdefs.Invalidf("%.200q is a path, not an image in a registry", text)
	}
	return n, err
}

// header locates the column of the names. line is -1 if the list has no header, and separator is 0 if it has one column.
type header struct {
	line, column int
	separator    rune
}

func isHeader(cell string) bool {
	word := strings.NewReplacer(" ", "", "_", "").Replace(strings.ToLower(trimCell(cell)))
	return slices.Contains([]string{"image", "imagename", "dockerimage", "containerimage"}, strings.TrimSuffix(word, "s"))
}

func findHeader(lines []string) header {
	for i, line := range lines[:min(len(lines), maxTitleLines+1)] {
		if line = stripComment(line); isHeader(line) && !strings.ContainsAny(line, ",;\t") {
			return header{line: i}
		}
		for _, separator := range ",;\t" {
			cells := splitRow(line, separator)
			if column := slices.IndexFunc(cells, isHeader); column >= 0 && len(cells) > 1 {
				return header{i, column, separator}
			}
		}
	}
	return header{line: -1}
}

// joinRows puts each row that has line breaks in a quoted cell on its first line, and empties its other lines.
func (h header) joinRows(lines []string) {
	open := -1
	for i, line := range lines {
		if h.separator == 0 || strings.Count(line, `"`)%2 == 0 {
			continue
		}
		if open < 0 {
			open = i
			continue
		}
		row := strings.Join(lines[open:i+1], " ")
		r := csv.NewReader(strings.NewReader(row))
		r.Comma, r.TrimLeadingSpace = h.separator, h.separator != '\t'
		if _, err := r.Read(); err != nil { // the first quote was a stray one
			open = i
			continue
		}
		clear(lines[open : i+1])
		lines[open], open = row, -1
	}
}

// cell returns the text of line i that should be a name.
func (h header) cell(line string, i int) string {
	whole := trimCell(stripComment(line))
	if h.separator == 0 || i < h.line || whole == "" {
		return whole
	}
	if cells := splitRow(line, h.separator); h.column < len(cells) {
		return trimCell(stripComment(cells[h.column]))
	}
	return whole
}

func splitRow(line string, separator rune) []string {
	r := csv.NewReader(strings.NewReader(line))
	r.Comma, r.LazyQuotes, r.TrimLeadingSpace = separator, true, separator != '\t'
	cells, _ := r.Read() // the caller reports a line without the cell
	return cells
}

func stripComment(line string) string {
	line, _, _ = strings.Cut(line, "#")
	return line
}

func trimCell(cell string) string {
	return strings.TrimFunc(cell, func(r rune) bool { return unicode.IsSpace(r) || strings.ContainsRune("\"'“”,;", r) })
}
