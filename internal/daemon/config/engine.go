package config

import (
	"errors"
	"fmt"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func (c *Config) validateEngines() error {
	var errs []error
	if _, err := types.ParseEngine(c.DefaultEngine); err != nil {
		errs = append(errs, fmt.Errorf("default-engine: %w", err))
	}
	for _, name := range c.ContainerProjects {
		if _, err := types.NewProject(name); err != nil {
			errs = append(errs, fmt.Errorf("container-projects: %w", err))
		}
	}
	return errors.Join(errs...)
}

// CheckContainerHost rejects container-projects on a host that has the cluster's keys, unless container-on-server is set. A launched host
// has the launch key, which admits new members.
func (c *Config) CheckContainerHost(server, launched bool) error {
	if len(c.ContainerProjects) == 0 || c.ContainerOnServer || !server && !launched {
		return nil
	}
	host := "is a server"
	if !server {
		host = "has the cluster's launch key"
	}
	return errdefs.Invalidf("container-projects is set, but this host %s, so an escape from a container would compromise the whole cluster: "+
		"use a node that was added with `cloister join`, or accept the risk with container-on-server", host)
}
