package guestnet

import (
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

func TestUdevRuleMatchesOnlyGuestLinks(t *testing.T) {
	run := filepath.Join(t.TempDir(), "udev")
	must(t, ExemptFromUdev(run))
	if _, err := os.Stat(run); err == nil {
		t.Fatal("a host without udev got its directory")
	}
	must(t, os.Mkdir(run, 0o755))
	must(t, ExemptFromUdev(run))
	must(t, ExemptFromUdev(run))
	text, err := os.ReadFile(filepath.Join(run, "rules.d", udevRulesFile))
	must(t, err)
	p, err := newPlan(netip.MustParsePrefix(labRange), labName)
	must(t, err)
	pattern := string(regexp.MustCompile(`KERNEL=="(.*?)"`).FindSubmatch(text)[1])
	for link, want := range map[string]bool{p.link(1): true, p.link(p.capacity()): true, p.tunnel(): false, "cloudflaretun00": false, "eth0": false} {
		if got, err := filepath.Match(pattern, link); err != nil || got != want {
			t.Errorf("%s matches %s: %t, %v", pattern, link, got, err)
		}
	}
}
