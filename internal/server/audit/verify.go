package audit

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// Report is the result of verifying the log.
type Report struct {
	// First and Last are the numbers of the first and last lines that should exist. Earlier lines were deleted by the retention limits.
	First, Last int64
	// Since is the start of the retained period.
	Since time.Time
	// Problems lists the first problems in order, and is empty for an intact log. Found counts all problems.
	Problems []Problem
	Found    int
}

// maxProblems limits the problems listed in a report.
const maxProblems = 100

// Problem is one point where the log differs from what was written.
type Problem struct {
	// Line is the line number. Time is that line's time, or that of the last earlier line that has one.
	Line int64
	Time time.Time
	File string
	What string
}

// Verify checks the hash chain of all lines, and compares it with the head in the store.
func (l *Log) Verify(ctx context.Context) (Report, error) {
	l.Commit(ctx)
	var head types.AuditHead
	err := l.do(ctx, func(ctx context.Context) (err error) {
		_ = l.write(ctx) // verify even if the disk is full; Run reports write errors
		_ = l.save(ctx)
		if len(l.head.Files) > 0 {
			head, err = l.cfg.Heads.AuditHead(ctx)
		}
		return err
	})
	if err != nil {
		return Report{}, fmt.Errorf("verify the audit log: %w", err)
	}
	if len(head.Files) == 0 {
		return Report{}, nil
	}
	c := checker{head: position{head.Line, head.Hash}, report: Report{First: head.Files[0].First, Last: head.Line, Since: head.Files[0].Since}}
	c.at = position{head.Files[0].First - 1, head.Files[0].Prev}
	for _, f := range head.Files {
		c.begin(f, filepath.Base(l.path(f)))
		if err := eachLine(ctx, l.path(f), 0, c.line); err != nil {
			return Report{}, fmt.Errorf("verify the audit log: %w", err)
		}
	}
	var now position
	_ = l.do(ctx, func(context.Context) error { now = l.at; return nil }) // never fails
	c.end(now)
	return c.report, nil
}

// checker walks the chain.
type checker struct {
	head   position
	report Report
	file   string
	// at is the last line. Its hash is empty if the line was changed.
	at   position
	time time.Time
	// within is set while skipping the rest of an overlong line.
	within bool
}

func (c *checker) found(line int64, format string, args ...any) {
	if c.report.Found++; len(c.report.Problems) < maxProblems {
		c.report.Problems = append(c.report.Problems, Problem{Line: line, Time: c.time, File: c.file, What: fmt.Sprintf(format, args...)})
	}
}

// begin starts a new file, and checks the end of the previous one against the store.
func (c *checker) begin(f types.AuditFile, name string) {
	if want := (position{f.First - 1, f.Prev}); c.at != want {
		switch {
		case c.at.line < want.line:
			c.missing(want.line)
		case c.at.line > want.line:
			c.found(f.First, "%s unexpected: added after this file was written", span(f.First, c.at.line))
		case c.at.hash != "":
			c.found(c.at.line, "differs from what was written: lines of this file were changed and the hash chain was recomputed")
		}
		c.at = want
	}
	c.file, c.within = name, false
}

func (c *checker) missing(last int64) {
	c.found(c.at.line+1, "%s missing", span(c.at.line+1, last))
}

// span returns the subject and verb of a message about a range of lines.
func span(first, last int64) string {
	if first == last {
		return fmt.Sprintf("line %d is", first)
	}
	return fmt.Sprintf("lines %d to %d are", first, last)
}

// line checks one line.
func (c *checker) line(text []byte, ended bool) error {
	if c.within {
		c.within = !ended
		return nil
	}
	s, ok := parse(text)
	if t := timeOf(text); ok && !t.IsZero() {
		c.time = t
	}
	next := c.at.line + 1
	switch {
	case !ended && c.at.line >= c.head.line: // still being written
		return nil
	case !ok || !ended:
		c.found(next, "was changed, cut or inserted: it is malformed")
		c.at, c.within = position{line: next}, !ended
		return nil
	case c.at.hash == "" && s.line == c.at.line && s.intact: // the malformed line was inserted before this one
	case s.line < next:
		c.found(next, "is preceded by line %d, which was inserted or moved there", s.line)
		return nil
	case s.line > next:
		c.missing(s.line - 1)
	case c.at.hash != "" && s.intact && s.prev != c.at.hash:
		c.found(s.line, "does not follow line %d: one of the two was replaced", c.at.line)
	}
	c.at = s.position
	if !s.intact {
		c.found(s.line, "was changed or cut")
		c.at.hash = ""
	}
	if c.at.line == c.head.line && c.at.hash != "" && c.at != c.head {
		c.found(s.line, "does not match the hash in the store: lines of this file were changed and the hash chain was recomputed")
	}
	return nil
}

// end compares the last line with the stored head and the last written line.
func (c *checker) end(now position) {
	switch {
	case c.at.line < c.head.line:
		c.missing(c.head.line)
	case c.at.line > now.line:
		c.found(now.line+1, "%s unexpected: not written by this server", span(now.line+1, c.at.line))
	}
}
