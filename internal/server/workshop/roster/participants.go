package roster

import (
	"cmp"
	"strings"
)

// Participants parses a list of workshop participants, who need no accounts. Names may use any script and need not be unique. Rows are
// merged only if both the name and the email address are equal. Name is empty if a row has only an address. encoding is as for Read.
func Participants(raw []byte, encoding string) ([]Person, Report, error) {
	var report Report
	order, rows, err := table(raw, encoding, &report)
	if err != nil {
		return nil, report, err
	}
	for i, c := range order.columns {
		if c == role || c == project {
			order.columns[i] = ignored
		}
	}
	order.describe(rows, &report)
	var errs rowErrors
	out, lines := make([]Person, 0, len(rows)), make(map[string]int)
	for _, r := range rows {
		p, err := order.identity(r)
		p.Name, p.Was = cmp.Or(p.Full, order.text(r, name), p.Was), ""
		switch key := strings.ToLower(p.Name + "\n" + p.Mail); {
		case err != nil:
			errs.add(r.line, err)
		case p.Mail != "" && lines[key] > 0:
			report.merged(r.line, lines[key])
		default:
			lines[key], out = r.line, append(out, p)
		}
	}
	return out, report, errs.join()
}
