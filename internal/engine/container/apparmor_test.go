package container

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
)

func TestGuestsGetAProfileWhereAppArmorIsActive(t *testing.T) {
	a := &appArmor{list: filepath.Join(t.TempDir(), "profiles"), log: slog.New(slog.DiscardHandler)}
	want := func(when, profile string) {
		t.Helper()
		if got := a.profile(t.Context()); got != profile {
			t.Errorf("%s: got %q, want %q", when, got, profile)
		}
	}
	reload := func() {
		if err := os.WriteFile(a.list, []byte("unix-chkpwd (enforce)\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	onlyProgram(t, "apparmor_parser", `read -r _ name _; echo "$name (enforce)" >>`+a.list)
	want("without AppArmor", "")
	reload()
	want("at the first start", profileName)
	onlyProgram(t, "apparmor_parser", "exit 1")
	want("while it is loaded", profileName)
	reload()
	want("if it cannot be loaded again", "")
}
