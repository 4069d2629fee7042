package vms

import (
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// CheckUserData rejects a cloud-config document that is not valid YAML, which cloud-init would ignore. Errors: ErrInvalid.
func CheckUserData(text string) error {
	if header, _, _ := strings.Cut(strings.TrimSpace(text), "\n"); strings.TrimSpace(header) != "#cloud-config" {
		return nil
	}
	var doc yaml.Node // unlike a map, it allows duplicate keys, as cloud-init does
	if err := yaml.Unmarshal([]byte(text), &doc); err != nil {
		return errdefs.Invalidf("user data: %v", err)
	}
	return nil
}
