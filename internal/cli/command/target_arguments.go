package command

import (
	"path/filepath"
	"strings"
)

// Arguments returns the flags that select the same daemon and project in any environment. They never include the API key.
func (t *Target) Arguments() ([]string, error) {
	if _, err := t.Connect(); err != nil { // which also reads the URL of the last login
		return nil, err
	}
	var args []string
	if project := strings.TrimSpace(t.Project); project != "" {
		args = []string{"--project", project}
	}
	if t.useSocket() {
		dir, err := filepath.Abs(t.DataDir)
		return append(args, "--data-dir", dir), err
	}
	base, _ := t.Address()
	return append(args, "--api-url", base), nil
}
