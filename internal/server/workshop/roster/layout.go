package roster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"github.com/cloister-dev/cloister/internal/lib/latin"
)

const (
	// maxCaption limits the lines above the header row, such as the name of a course.
	maxCaption = 5
	maxColumns = 256
)

// layout has the meaning of each column. header is nil if the list has none.
type layout struct {
	header  []string
	columns []column
}

func isMail(cell string) bool { return strings.Index(cell, "@") > 0 }

func isName(cell string) bool {
	return strings.ContainsFunc(cell, unicode.IsLetter) && !strings.ContainsFunc(cell, unicode.IsDigit) && !isMail(cell)
}

// count returns how many cells of a column are not empty, and how many of those match.
func count(rows []row, index int, match func(string) bool) (filled, matching int) {
	for _, r := range rows {
		if index < len(r.cells) && r.cells[index] != "" {
			if filled++; match(r.cells[index]) {
				matching++
			}
		}
	}
	return filled, matching
}

func mostly(rows []row, index int, match func(string) bool) bool {
	filled, matching := count(rows, index, match)
	return 2*matching > filled
}

// findHeader returns the index of the header row, or -1. Below a caption, it needs two known titles, so "Kurs; Informatik" is not one. A
// header in an unknown language is recognized by its text above the email addresses.
func findHeader(rows []row) int {
	top := rows[:min(len(rows), maxCaption+1)]
	if i := slices.IndexFunc(top, isTitles); i >= 0 {
		return i
	}
	i := slices.IndexFunc(top, func(r row) bool { return slices.ContainsFunc(r.cells, isMail) })
	switch {
	case i == 0:
	case len(titlesIn(rows[0].cells)) > 0:
		return 0
	case i > 0 && len(rows[i].cells) > 1 && mostly(rows[i-1:i], slices.IndexFunc(rows[i].cells, isMail), isName):
		return i - 1
	}
	return -1
}

func isTitles(r row) bool { return len(titlesIn(r.cells)) > 1 && !slices.ContainsFunc(r.cells, isMail) }

// newLayout assigns the columns by their titles, and the remaining ones by their content.
func newLayout(header []string, rows []row) (*layout, error) {
	width := len(header)
	for _, r := range rows {
		width = max(width, len(r.cells))
	}
	if width > maxColumns {
		return nil, fmt.Errorf("the list has %d columns: the limit is %d", width, maxColumns)
	}
	o, known := &layout{header, make([]column, width)}, titlesIn(header)
	for i := range width {
		if c := known[i]; c == last || c == middle || !o.has(c) { // a person can have several of these
			o.columns[i] = c
		}
	}
	o.findMail(rows)
	o.findPhrases(rows)
	switch {
	case header == nil:
		o.byPosition(rows)
		o.dropGroups(rows)
	case !o.has(name, account, first, last):
		o.findNames(rows, width)
		o.dropGroups(rows)
	case o.has(first) && o.has(last):
		o.resolveName(rows)
	}
	if !o.has(name, account, first, last, address) {
		return nil, errors.New("no column contains names: expected a header row with titles such as Name, First name, Last name and Email")
	}
	return o, nil
}

func (o *layout) has(wanted ...column) bool {
	return slices.ContainsFunc(o.columns, func(c column) bool { return slices.Contains(wanted, c) })
}

// text joins a row's cells that have a meaning.
func (o *layout) text(r row, c column) string {
	var parts []string
	for i, cell := range r.cells {
		if o.columns[i] == c && cell != "" {
			parts = append(parts, cell)
		}
	}
	return strings.Join(parts, " ")
}

// findPhrases assigns the missing parts of the name to columns whose title is a phrase, as in the results of a form.
func (o *layout) findPhrases(rows []row) {
	if o.has(name) || o.has(first) && o.has(last) {
		return
	}
	for i, title := range o.header {
		if c := nameInPhrase(title); o.columns[i] == ignored && !o.has(c) && mostly(rows, i, isName) {
			o.columns[i] = c
		}
	}
}

func (o *layout) findMail(rows []row) {
	for i := range o.columns {
		filled, matching := count(rows, i, isMail)
		if !o.has(address) && (2*matching > filled || matching > 0 && o.header == nil) {
			o.columns[i] = address
		}
	}
}

// findNames uses every unassigned column of words before end, unless its title or content shows that it has something else. An extra word
// in a name is visible, but a missing one is not.
func (o *layout) findNames(rows []row, end int) {
	for i := range end {
		if o.columns[i] == ignored && mostly(rows, i, isName) && !mostly(rows, i, isRole) && (i >= len(o.header) || !isGroupTitle(o.header[i])) {
			o.columns[i] = name
		}
	}
}

func isRole(cell string) bool { return roles[latin.Fold(cell)] != "" }

// dropGroups ignores the name columns if most people would share their whole name with another. Such columns name groups.
func (o *layout) dropGroups(rows []row) {
	const minPeople = 3
	names, people := map[string]bool{}, map[string]bool{}
	for _, r := range rows {
		if text := o.text(r, name); text != "" {
			names[text], people[strings.ToLower(o.text(r, address))] = true, true
		}
	}
	if len(people) < minPeople || 2*len(names) > len(people) {
		return
	}
	for i, c := range o.columns {
		if c == name {
			o.columns[i] = ignored
		}
	}
}

// resolveName handles a name column beside both parts of the name. If it has single words, they are account names.
func (o *layout) resolveName(rows []row) {
	i := slices.Index(o.columns, name)
	if i < 0 || !mostly(rows, i, func(cell string) bool { return userForm.MatchString(strings.ToLower(cell)) }) {
		return
	}
	if o.columns[i] = ignored; !o.has(account) {
		o.columns[i] = account
	}
}

// byPosition assigns the columns of a list without a header: the name, the email address, the role and the project.
func (o *layout) byPosition(rows []row) {
	at := slices.Index(o.columns, address)
	if filled, _ := count(rows, 1, isMail); at < 0 && filled == 0 {
		at = 1
	}
	if at < 1 {
		at = len(o.columns)
	}
	if o.findNames(rows, at); !o.has(name) && o.columns[0] == ignored {
		o.columns[0] = name // such as student7
	}
	copy(o.columns[min(at+1, len(o.columns)):], []column{role, project})
}
