package config

import (
	"strings"
	"testing"
)

func TestEngineSettingsAreValidated(t *testing.T) {
	c := Default()
	c.DefaultEngine, c.ContainerProjects = "container", []string{"default", "evals"}
	if err := c.validate(); err != nil {
		t.Error(err)
	}
	c.DefaultEngine, c.ContainerProjects = "xen", []string{"all"}
	if err := c.validate(); err == nil || !strings.Contains(err.Error(), "default-engine") || !strings.Contains(err.Error(), "container-projects") {
		t.Errorf("got %v, want errors for both settings", err)
	}
}

func TestContainersOnAServerNeedConsent(t *testing.T) {
	evals := []string{"evals"}
	for name, tc := range map[string]struct {
		cfg                       Config
		server, launched, allowed bool
	}{
		"server without containers": {server: true, allowed: true},
		"joined node":               {cfg: Config{ContainerProjects: evals}, allowed: true},
		"server":                    {cfg: Config{ContainerProjects: evals}, server: true},
		"launched node":             {cfg: Config{ContainerProjects: evals}, launched: true},
		"server with consent":       {cfg: Config{ContainerProjects: evals, ContainerOnServer: true}, server: true, launched: true, allowed: true},
	} {
		if err := tc.cfg.CheckContainerHost(tc.server, tc.launched); (err == nil) != tc.allowed {
			t.Errorf("%s: got %v, want allowed: %t", name, err, tc.allowed)
		}
	}
}
