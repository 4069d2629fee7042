package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// Classes returns StorageClasses. Errors: ErrInvalid.
func (c *Config) Classes() ([]types.StorageClass, error) {
	out := make([]types.StorageClass, 0, len(c.StorageClasses))
	for _, text := range c.StorageClasses {
		class, err := types.ParseStorageClass(text)
		if err != nil {
			return nil, err
		}
		if slices.ContainsFunc(out, func(o types.StorageClass) bool { return o.Name == class.Name }) {
			return nil, errdefs.Invalidf("storage class %s is defined twice", class.Name)
		}
		if i := slices.IndexFunc(out, func(o types.StorageClass) bool { return o.Default }); i >= 0 && class.Default {
			return nil, errdefs.Invalidf("storage classes %s and %s are both marked as the default", out[i].Name, class.Name)
		}
		class.Configured = true
		out = append(out, class)
	}
	return out, nil
}

func (c *Config) validateStorage() error {
	var errs []error
	if _, err := c.Classes(); err != nil {
		errs = append(errs, fmt.Errorf("storage-classes: %w", err))
	}
	for _, dir := range append(slices.Clone(c.StorageDirs), c.StoragePlugins, c.StorageSecrets) {
		if dir != "" && (!filepath.IsAbs(dir) || filepath.Clean(dir) == "/") {
			errs = append(errs, fmt.Errorf("storage-dirs, storage-plugins and storage-secrets: %q must be the absolute path of a dedicated directory", dir))
		}
	}
	for _, root := range c.HostPaths {
		if dir := filepath.Clean(root); !filepath.IsAbs(dir) || dir == "/" || types.WithinPath(dir, filepath.Clean(c.DataDir)) {
			errs = append(errs, fmt.Errorf("host-paths: %q must be an absolute path other than /, outside the data directory", root))
		}
	}
	return errors.Join(errs...)
}
