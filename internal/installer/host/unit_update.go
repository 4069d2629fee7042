package host

import (
	"context"
	"os"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/daemon/systemd"
	"github.com/cloister-dev/cloister/internal/lib/durable"
)

// UpdateUnit replaces the unit that runs this process, if an earlier release has written it and no operator has changed its settings.
func UpdateUnit(ctx context.Context) error {
	for _, colocated := range []bool{false, true} {
		w := &worker{}
		w.request.Colocated = colocated
		text, _ := os.ReadFile(w.unitFile()) // a package's unit is elsewhere
		if info, err := os.Lstat(w.unitFile()); err != nil || !info.Mode().IsRegular() || !isOutdated(string(text), w.unitText()) || systemd.Of(ctx, os.Getpid()) != w.unit() {
			continue
		}
		if err := durable.Write(w.unitFile(), []byte(w.unitText()), 0o644); err != nil {
			return err
		}
		return systemd.Systemctl(ctx, "daemon-reload")
	}
	return nil
}

// isOutdated reports whether a unit differs from the current one, and only in settings as a release has written them.
func isOutdated(unit, current string) bool {
	superseded := []string{"After=network-online.target", "ExecReload=kill -HUP $MAINPID", "ExecReload=/bin/sh -c 'kill -HUP $MAINPID'"}
	have, want := directives(unit), directives(current)
	return !slices.Equal(have, want) && slices.EqualFunc(have, want, func(a, b string) bool { return a == b || slices.Contains(superseded, a) })
}

func directives(unit string) []string {
	return slices.DeleteFunc(strings.Split(unit, "\n"), func(line string) bool { return line == "" || line[0] == '#' })
}
