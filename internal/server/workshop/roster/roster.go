// Package roster parses lists of users from CSV files and Excel workbooks. It detects the separator, the encoding and an optional header
// row, and reports everything that it assumes or leaves out.
//
// It validates only the file and never contacts a server.
package roster

import (
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"net/mail"
	"slices"
	"strings"
)

// Person is one row of a list. Role and Project are empty if the row does not specify them.
type Person struct {
	// Row is the line number in the file, starting at 1.
	Row int
	// Name is the derived user name. Was is the text in the file, if that differs.
	Name, Was string
	// Full is the person's full name, if the list has one.
	Full    string
	Mail    string
	Role    string
	Project string
}

// MaxPeople limits the length of a list. Larger organizations use single sign-on.
const MaxPeople = 10_000

// Read parses a list and derives a user name for each row. The error lists up to maxErrors invalid rows.
// encoding applies to text that is not Unicode, and defaults to windows-1252.
func Read(raw []byte, encoding string) ([]Person, Report, error) {
	var report Report
	order, rows, err := table(raw, encoding, &report)
	if err != nil {
		return nil, report, err
	}
	order.describe(rows, &report)
	people, err := order.people(rows, &report)
	return people, report, err
}

// table returns the column layout and the data rows.
func table(raw []byte, encoding string, report *Report) (*layout, []row, error) {
	rows, err := readRows(raw, encoding, report)
	if err != nil {
		return nil, nil, err
	}
	rows = slices.DeleteFunc(rows, func(r row) bool {
		decoration := strings.Trim(strings.Join(r.cells, ""), "`~-=_*: ") == "" // as in Markdown
		if decoration {
			report.addf("Line %d has no letters or digits and was skipped", r.line)
		}
		return decoration
	})
	if len(rows) == 0 {
		return nil, nil, errors.New("the list is empty")
	}
	var header []string
	if at := findHeader(rows); at >= 0 {
		for _, r := range rows[:at] {
			report.addf("Line %d precedes the header and was skipped: %.80s", r.line, strings.TrimSpace(strings.Join(r.cells, " ")))
		}
		header, rows = rows[at].cells, skipGradebookRows(rows[at+1:], report)
	}
	if len(rows) == 0 || len(rows) > MaxPeople {
		return nil, nil, fmt.Errorf("the list has %d entries: expected 1 to %d", len(rows), MaxPeople)
	}
	order, err := newLayout(header, rows)
	return order, rows, err
}

// row is a non-empty row.
type row struct {
	line  int
	cells []string
}

// split detects the separator and splits the text into rows.
func split(text string) ([]row, error) {
	between, skipped := separator(text)
	r := csv.NewReader(strings.NewReader(text))
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = between, -1, between != '\t'
	var out []row
	for {
		cells, err := r.Read()
		if errors.Is(err, io.EOF) {
			return out, nil
		}
		if wrong, ok := errors.AsType[*csv.ParseError](err); ok {
			return nil, fmt.Errorf("line %d: %w", wrong.StartLine, wrong.Err)
		}
		if err != nil {
			return nil, err
		}
		line, _ := r.FieldPos(0)
		if line > skipped {
			out = appendRow(out, line, cells)
		}
	}
}

// separator returns the most frequent separator in the first line that has one. If a line such as "sep=;" declares it, skipped is that
// line's number.
func separator(text string) (between rune, skipped int) {
	number := 0
	for line := range strings.SplitSeq(text, "\n") {
		number++
		if strings.TrimSpace(line) == "" {
			continue
		}
		if sep, ok := strings.CutPrefix(strings.ToLower(strings.Trim(line, `" `)), "sep="); ok && len(sep) == 1 && strings.Contains(";,\t|", sep) {
			return rune(sep[0]), number
		}
		quoted, most := false, 0
		counts := make(map[rune]int)
		for _, c := range line {
			if c == '"' {
				quoted = !quoted
			} else if !quoted {
				counts[c]++
			}
		}
		between = ','
		for _, c := range []rune{';', ',', '\t', '|'} {
			if counts[c] > most {
				between, most = c, counts[c]
			}
		}
		if most > 0 { // otherwise the line has one cell, such as a caption
			return between, 0
		}
	}
	return ',', 0
}

// maxErrors limits the invalid rows listed in one error.
const maxErrors = 20

// rowErrors collects the errors of invalid rows.
type rowErrors []error

func (w *rowErrors) add(line int, err error) { *w = append(*w, fmt.Errorf("line %d: %w", line, err)) }

func (w *rowErrors) join() error {
	all := *w
	if more := len(all) - maxErrors; more > 0 {
		all = append(all[:maxErrors:maxErrors], fmt.Errorf("and %d more lines", more))
	}
	return errors.Join(all...)
}

// people converts the rows. Any invalid row is an error for the whole list.
func (o *layout) people(rows []row, report *Report) ([]Person, error) {
	var errs rowErrors
	out, at := make([]Person, 0, len(rows)), make(map[string]int) // index in out, by name
	for _, r := range rows {
		p, err := o.person(r)
		if first, taken := at[p.Name]; err == nil && taken {
			if err = out[first].merge(&p); err == nil {
				report.merged(p.Row, out[first].Row)
				continue
			}
		}
		if err != nil {
			errs.add(r.line, err)
			continue
		}
		at[p.Name] = len(out)
		out = append(out, p)
	}
	return out, errs.join()
}

// merge merges a duplicate row into p, or fails if it may be a different person. Account names and email addresses identify a person; full
// names do not.
func (p *Person) merge(other *Person) error {
	differ := p.Mail != "" && other.Mail != "" && !strings.EqualFold(p.Mail, other.Mail)
	known := p.Mail != "" && strings.EqualFold(p.Mail, other.Mail) || p.Was == "" && other.Was == ""
	switch {
	case differ || !known:
		return fmt.Errorf("the name %s is also on line %d; if these are different users, give one another name in a column \"user\", such as %.62s2, otherwise remove one line",
			p.Name, p.Row, p.Name)
	case p.Role != other.Role || p.Project != other.Project:
		return fmt.Errorf("%s is also on line %d with a different role or project; a list assigns one role per user, so add others with `cloister user role`", p.Name, p.Row)
	}
	p.Mail = cmp.Or(p.Mail, other.Mail)
	return nil
}

// identity reads a row's cells into a Person, without deriving a user name.
func (o *layout) identity(r row) (Person, error) {
	cell := func(c column) string { return o.text(r, c) }
	p := Person{Row: r.line, Project: strings.ToLower(cell(project))}
	full := cell(name)
	if text := cell(address); len(o.columns) == 1 && o.header == nil && text != "" && !isMail(text) {
		full = text // a typed list may mix "Ada" and "Ada <ada@example.org>"
	} else if text != "" {
		at, err := mail.ParseAddress(strings.TrimPrefix(text, "mailto:"))
		if err != nil {
			return Person{}, fmt.Errorf("email address %.80q: expected an address such as ada@example.org", text)
		}
		p.Mail, full = at.Address, cmp.Or(full, at.Name)
	}
	p.Full = joinName(full, cell(first), cell(middle), cell(last))
	p.Was = cmp.Or(cell(account), p.Full, full)
	if called := cmp.Or(full, cell(account)); p.Full == "" && !userForm.MatchString(strings.ToLower(called)) { // otherwise it is an account name
		p.Full = inOrder(called)
	}
	if p.Was == "" && p.Mail == "" {
		return Person{}, errors.New("the name is missing")
	}
	p.Role = cell(role)
	return p, nil
}

// person is identity with a user name and a validated role.
func (o *layout) person(r row) (Person, error) {
	p, err := o.identity(r)
	if err != nil {
		return Person{}, err
	}
	if p.Was == "" {
		p.Was, _, _ = strings.Cut(p.Mail, "@")
	}
	if p.Name, err = userName(inOrder(p.Was)); err != nil {
		return Person{}, err
	}
	if p.Name == strings.ToLower(p.Was) {
		p.Was = ""
	}
	p.Role, err = roleOf(p.Role)
	return p, err
}

// joinName combines the parts of a name, or returns "" if there are none. The column "Name" may repeat the parts, or supply the missing one:
// German and French lists use it for the last name, and Spanish ones for the first.
func joinName(full, given, between, family string) string {
	words := func(parts ...string) []string { return strings.Fields(strings.Join(parts, " ")) }
	parts, whole := words(given, between, family), words(inOrder(full))
	switch {
	case len(parts) == 0:
	case len(whole) > 1 && !slices.ContainsFunc(parts, func(w string) bool { return !slices.Contains(whole, w) }):
		parts = whole
	case given == "":
		parts = words(full, between, family)
	case family == "":
		parts = words(given, between, full)
	}
	return strings.Join(parts, " ")
}
