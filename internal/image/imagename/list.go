package imagename

import (
	"cmp"
	"encoding/csv"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/lib/textfile"
)

// maxTitleLines is how many lines can precede the header of a list.
const maxTitleLines = 10

// ParseList reads a file with one name on each line, or a table with a column such as "image". It ignores blank lines and comments, and
// returns the lines that it took for titles, and the comments that look like rows. Errors: ErrInvalid.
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
		if cell == "" && h.isCommentedRow(line, i) {
			titles = append(titles, strings.TrimSpace(line))
		}
		if cell == "" || isHeader(cell) {
			continue
		}
		n, err := h.parse(cell, line, i)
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
	cells        []string
}

// columnName normalizes the case and the spacing of a header's cell.
func columnName(cell string) string {
	return strings.NewReplacer(" ", "", "_", "", "-", "").Replace(strings.ToLower(trimCell(cell)))
}

func isHeader(cell string) bool {
	return slices.Contains([]string{"image", "imagename", "dockerimage", "containerimage"}, strings.TrimSuffix(columnName(cell), "s"))
}

// findHeader prefers a header outside comments to one such as "#,image".
func findHeader(lines []string) header {
	for _, clean := range []func(string) string{stripComment, strings.TrimSpace} {
		for i, line := range lines[:min(len(lines), maxTitleLines+1)] {
			if line = clean(line); isHeader(line) && !strings.ContainsAny(line, ",;\t") {
				return header{line: i}
			}
			for _, separator := range ",;\t" {
				cells := splitRow(line, separator)
				if column := slices.IndexFunc(cells, isHeader); column >= 0 && len(cells) > 1 {
					return header{i, column, separator, cells}
				}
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
	if h.separator == 0 || i < h.line || whole == "" && (h.column == 0 || !numberedRow.MatchString(line)) {
		return whole
	}
	if cells := splitRow(line, h.separator); h.column < len(cells) {
		return trimCell(stripComment(cells[h.column]))
	}
	return whole
}

// numberedRow matches a row that starts with a cell such as #204.
var numberedRow = regexp.MustCompile(`^\s*"?#\d`)

// isCommentedRow reports whether a comment has the cells of a row, so that its # may be data.
func (h header) isCommentedRow(line string, i int) bool {
	if h.column == 0 || i <= h.line {
		return false
	}
	cells := splitRow(line, h.separator)
	if len(cells) != len(h.cells) {
		return false
	}
	_, err := ParseListed(trimCell(cells[h.column]))
	return err == nil
}

// parse parses the name in line i, with the registry, the tag and the digest from their own columns.
func (h header) parse(name, line string, i int) (Name, error) {
	if h.separator == 0 || i <= h.line {
		return ParseListed(name)
	}
	parts := map[string]string{}
	for column, cell := range splitRow(line, h.separator) {
		if column < len(h.cells) {
			parts[strings.TrimPrefix(strings.TrimPrefix(columnName(h.cells[column]), "docker"), "image")] = trimCell(stripComment(cell))
		}
	}
	name, digest, pinned := strings.Cut(strings.TrimPrefix(name, "docker://"), "@")
	if registry := strings.TrimSuffix(parts["registry"], "/"); strings.ContainsAny(registry, ".:") && !strings.HasPrefix(name, registry+"/") {
		name = registry + "/" + name
	}
	if tag := parts["tag"]; tag != "" && !pinned && !strings.Contains(path.Base(name), ":") {
		name += ":" + tag
	}
	if digest = cmp.Or(digest, parts["digest"]); pinned || strings.HasPrefix(digest, "sha256:") {
		name += "@" + digest
	}
	n, err := ParseListed(name)
	if err != nil && parts["tag"] != "" {
		err = fmt.Errorf("%w (the column tag has %.80q)", err, parts["tag"])
	}
	return n, err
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
