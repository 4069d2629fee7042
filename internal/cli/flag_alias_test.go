package cli

import (
	"strings"
	"testing"
)

// TestFlagAliases checks that every command with one of these flags accepts both of its names.
func TestFlagAliases(t *testing.T) {
	w := newWorld(t)
	for flags, commands := range map[[2]string][]string{
		{"--cpus", "--cpu"}: {
			"sandbox create", "template create", "template build", "schedule explain", "project quota", "vm create", "vm resize", "workshop create",
		},
		{"--seats", "--places"}: {"workshop create", "workshop change"},
	} {
		for _, command := range commands {
			for _, flag := range flags {
				if r := w.do(append(strings.Fields(command), flag, "1", "--help")...); r.code != 0 || !strings.Contains(r.out, "  "+flags[0]+" ") {
					t.Errorf("%s %s: code %d, %s", command, flag, r.code, r.err)
				}
			}
		}
	}
}
