package install

import (
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/cli/sandboxes"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/installer"
	"github.com/cloister-dev/cloister/internal/installer/bundle"
)

// baseSources is the setting for the default template's sources.
const baseSources = "base-sources"

// readBundle verifies the bundle for the hosts. settings come from --config.
func (f *installFlags) readBundle(settings map[string]any) (*installer.Bundle, error) {
	if f.bundle == "" {
		return nil, f.checkOffline(settings[baseSources])
	}
	if f.signer == "" {
		return nil, errors.New("--bundle requires --signed-by KEY, because anyone can sign a bundle; `bundle create` prints the key")
	}
	m, _, err := sandboxes.ReadBundle(f.bundle, f.signer, "")
	if err != nil {
		return nil, err
	}
	b, all := &installer.Bundle{File: f.bundle, Signer: f.signer, Sum: m.Sum, Templates: m.Templates}, map[string]any{}
	maps.Copy(all, settings)
	f.complete(all, b)
	return b, f.checkOffline(all[baseSources])
}

// complete adds --data-dir to the settings, and points the default template at the bundle, which may be nil.
func (f *installFlags) complete(settings map[string]any, b *installer.Bundle) {
	if f.dataDir != "" {
		settings["data-dir"] = f.dataDir
	}
	if _, set := settings[baseSources]; !set && b != nil && len(b.Templates) > 0 {
		data, ok := settings["data-dir"].(string)
		if !ok {
			data = config.Default().DataDir
		}
		settings[baseSources] = []string{"oci:" + filepath.Join(data, config.BundleDir, bundle.Template(0))}
	}
}

// checkOffline rejects remote sources for the default template if --offline is set.
func (f *installFlags) checkOffline(sources any) error {
	if !f.offline {
		return nil
	}
	all := config.Default().BaseSources
	switch given := sources.(type) {
	case string:
		all = strings.Split(given, ",")
	case []string:
		all = given
	case []any:
		all = nil
		for _, one := range given {
			all = append(all, fmt.Sprint(one))
		}
	}
	elsewhere := slices.DeleteFunc(slices.Clone(all), func(s string) bool {
		kind, _, _ := strings.Cut(strings.TrimSpace(s), ":")
		return slices.Contains([]string{"oci", "dir", "docker-archive"}, kind)
	})
	if len(elsewhere) > 0 {
		return fmt.Errorf("%s would be downloaded: pass --bundle FILE, or set %s to local files in --config", strings.Join(elsewhere, ", "), baseSources)
	}
	return nil
}
