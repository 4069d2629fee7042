package image

import (
	"strings"
	"testing"
)

func TestDerivedTemplateGetsTheCurrentAgent(t *testing.T) {
	agent := "old agent"
	s := newStore(t, func(c *Config) { c.Guest = func() ([]byte, error) { return []byte(agent), nil } })
	old := base(t, s)
	agent = "new agent"
	img, err := s.ComposeFinal(t.Context(), old.Digest, nil, Result{Project: "default"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	if got := describe(t, s, img.Digest)[GuestPath]; !strings.Contains(got, digestOf([]byte(agent))) {
		t.Errorf("the agent is %q", got)
	}
	if again, err := s.ComposeFinal(t.Context(), img.Digest, nil, Result{Project: "default"}, nil); err != nil || again.Digest != img.Digest {
		t.Errorf("an image with the current agent became %s, %v", again.Digest, err)
	}
}
