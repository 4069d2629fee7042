package roster

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Report describes how a list was read.
type Report struct {
	// Notes name the encoding, the used and the ignored columns, and each row that was skipped or merged.
	Notes []string
	// EncodingAssumed means that the file is not Unicode, and that the caller specified no encoding.
	EncodingAssumed bool
}

func (r *Report) addf(format string, args ...any) {
	r.Notes = append(r.Notes, fmt.Sprintf(format, args...))
}

func (r *Report) merged(line, into int) {
	r.addf("Line %d repeats line %d and was merged with it", line, into)
}

// describe reports the use of each column that has content.
func (o *layout) describe(rows []row, report *Report) {
	labels := map[column]string{
		name: "name", account: "user name", first: "first name", middle: "middle name", last: "last name", address: "email", role: "role", project: "project",
	}
	var used, unused []string
	for i, c := range o.columns {
		title := "column " + strconv.Itoa(i+1)
		if i < len(o.header) && o.header[i] != "" {
			title = fmt.Sprintf(`"%.60s"`, o.header[i])
		}
		switch filled, _ := count(rows, i, isName); {
		case filled == 0:
		case c == ignored:
			unused = append(unused, title)
		default:
			used = append(used, title+" as "+labels[c])
		}
	}
	if o.header == nil {
		report.addf("No header was recognized, so line %d counts as a person", rows[0].line)
	} else if len(titlesIn(o.header)) == 0 {
		report.addf("The first row has no email address, so it counts as the header and not as a person")
	}
	report.addf("Columns used: %s", strings.Join(used, ", "))
	if len(unused) > 0 {
		report.addf("Columns ignored: %s", strings.Join(unused, ", "))
	}
	// Among rows with addresses, one without is often a total or a second header.
	without := slices.DeleteFunc(slices.Clone(rows), func(r row) bool { return o.text(r, address) != "" })
	if 2*len(without) < len(rows) && len(without) <= maxErrors {
		for _, r := range without {
			report.addf("Line %d has no email address, but counts as a person: %.80s", r.line, strings.TrimSpace(strings.Join(r.cells, " ")))
		}
	}
}
