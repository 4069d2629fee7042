package roster

import (
	"slices"
	"strings"
)

// skipGradebookRows removes the rows of a Canvas gradebook that are not people: "Points Possible", the posting policies above it, and the
// test student of the student view. It returns other lists unchanged. rows are those below the header.
func skipGradebookRows(rows []row, report *Report) []row {
	at := slices.IndexFunc(rows[:min(len(rows), maxCaption)], func(r row) bool { return titleKey(r.cells[0]) == "pointspossible" })
	if at < 0 {
		return rows
	}
	points := rows[at].line
	return slices.DeleteFunc(rows, func(r row) bool {
		generated := r.line == points || r.line < points && r.cells[0] == "" || inOrder(r.cells[0]) == "Test Student"
		if !generated || slices.ContainsFunc(r.cells, isMail) {
			return false
		}
		report.addf("Line %d of the Canvas gradebook is not a person and was skipped: %.80s", r.line, strings.TrimSpace(strings.Join(r.cells, " ")))
		return true
	})
}
