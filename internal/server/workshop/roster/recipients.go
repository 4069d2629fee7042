package roster

import (
	"regexp"
	"strings"
)

// recipient matches the first entry of an email's recipient list: an address, or a name and an address in angle brackets.
var recipient = regexp.MustCompile(`^(?:([^\s,;|<>"]+@[^\s,;|<>"]+)|(?:"([^"]*)" *|([^@;|<>"\t]*))(<[^\s<>]+@[^\s<>]+>))[\s,;]*`)

// recipients returns a row for each recipient, or nil if the text contains anything else.
func recipients(text string, report *Report) []row {
	var rows []row
	shared := false
	for i, line := range strings.Split(text, "\n") {
		alone := strings.Count(line, "@") == 1
		for rest := strings.TrimSpace(line); rest != ""; {
			m := recipient.FindStringSubmatch(rest)
			if m == nil || strings.Contains(m[3], ",") && alone { // that comma may separate columns
				return nil
			}
			cell := m[1] + m[4]
			if called := strings.Trim(m[2]+m[3], " ,"); called != "" {
				cell = `"` + called + `" ` + cell
			}
			rows, rest = appendRow(rows, i+1, []string{cell}), rest[len(m[0]):]
			shared = shared || rest != ""
		}
	}
	if shared {
		report.addf("A line has several email addresses, and each address counts as a person")
	}
	return rows
}
