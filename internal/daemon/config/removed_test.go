package config

import (
	"slices"
	"testing"
)

func TestRemovedSettingStopsNoStart(t *testing.T) {
	if err := CheckText([]byte(removedSetting + ": true\npool-min: 2\n")); err != nil {
		t.Error(err)
	}
	dir := t.TempDir()
	if err := (Start{Command: "up", Flags: []string{"--" + removedSetting + "=true", "--pool-min=2"}}).Write(dir); err != nil {
		t.Fatal(err)
	}
	if s, err := ReadStart(dir); err != nil || !slices.Equal(s.Flags, []string{"--pool-min=2"}) {
		t.Errorf("got %q, %v", s.Flags, err)
	}
}
