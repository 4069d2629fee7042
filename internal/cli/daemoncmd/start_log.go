package daemoncmd

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/cloister-dev/cloister/internal/cli/command"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
)

// maxLog is the size in bytes above which a start or a reload rotates the daemon's log.
const maxLog = 32 << 20

func openLog(dir string) (*os.File, error) {
	if err := datadir.Prepare(dir); err != nil {
		return nil, err
	}
	name := filepath.Join(dir, "cloister.log")
	if info, err := os.Stat(name); err == nil && info.Size() > maxLog {
		if err := os.Rename(name, name+".1"); err != nil {
			return nil, fmt.Errorf("rotate log: %w", err)
		}
	}
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600) //nolint:gosec // the path comes from the user
	if err != nil {
		return nil, fmt.Errorf("open log: %w", err)
	}
	return f, nil
}

// startFailure explains why a daemon exited before it was ready: its own error first, then its log from the offset began.
func startFailure(ended error, log string, began int64) error {
	text, err := tail(log, began)
	if err != nil {
		return fmt.Errorf("the daemon exited before it was ready (%w), and its log cannot be read: %w", ended, err)
	}
	return explainFailure(ended, text, log)
}

// crashLine matches the first line that the Go runtime prints when it crashes.
var crashLine = regexp.MustCompile(`(?m)^(panic|fatal error): .*`)

// explainFailure is startFailure for the text of a log.
func explainFailure(ended error, text, log string) error {
	before, reason, found := text, "", false
	if at := strings.LastIndex("\n"+text, "\n"+command.ErrorPrefix); at >= 0 {
		before, reason, found = text[:at], text[at+len(command.ErrorPrefix):], true
	}
	if !found {
		reason = fmt.Sprintf("the daemon exited before it was ready (%v)", ended)
	}
	if at := crashLine.FindStringIndex(text); at != nil && !found { // the stacks of all goroutines follow
		before, reason = text[:at[0]], reason+": "+text[at[0]:at[1]]
	}
	if before = lastLines(before, 10); before == "" {
		return fmt.Errorf("%s", reason)
	}
	return fmt.Errorf("%s\nthe last lines before that in %s:\n%s", reason, log, before)
}

// tail returns the last part of a log, starting no earlier than the offset began.
func tail(name string, began int64) (string, error) {
	const limit = 16 << 10
	f, err := os.Open(name) //nolint:gosec // our own log
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	end, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return "", err
	}
	from := max(began, end-limit)
	text, err := io.ReadAll(io.NewSectionReader(f, from, end-from))
	return strings.TrimSpace(string(text)), err
}

func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimSpace(text), "\n")
	return strings.Join(lines[max(len(lines)-n, 0):], "\n")
}
