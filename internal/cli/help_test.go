package cli

import (
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestHelpGroupsSettings(t *testing.T) {
	order := regexp.MustCompile(`(?s)\nFlags:\n.*--detach.*\nGeneral settings:\n.*--data-dir.*--acme-ca-file.*\nBackup settings:\n.*--backup-passphrase-file.*\nTemplates settings:\n`)
	if got := newWorld(t).do("help", "up", "--all").out; !order.MatchString(got) {
		t.Errorf("usage of up:\n%s", got)
	}
}

func TestHelpListsCommonSettings(t *testing.T) {
	w := newWorld(t)
	short, all := w.do("up", "--help").out, w.do("help", "up", "--all").out
	settings, listed := pflag.NewFlagSet("", pflag.ContinueOnError), 0
	config.Flags(settings)
	settings.VisitAll(func(f *pflag.Flag) {
		row := regexp.MustCompile("  --" + f.Name + `[ \[]`)
		listed += len(row.FindAllString(short, -1))
		if !row.MatchString(all) {
			t.Errorf("help up --all lacks --%s", f.Name)
		}
	})
	const hint = "`cloister help up --all`"
	if listed < 15 || listed > 25 || !strings.Contains(short, hint) || strings.Contains(all, hint) {
		t.Errorf("up --help lists %d settings, want about 20, and %s only there:\n%s", listed, hint, short)
	}
	if got := w.do("join", "--help").out; !strings.Contains(got, "  --ephemeral[") || strings.Contains(got, "more settings") {
		t.Errorf("join --help, want the settings that the command selects:\n%s", got)
	}
}
