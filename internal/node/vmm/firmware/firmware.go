// Package firmware locates the UEFI firmware (OVMF) that the host's distribution has installed.
package firmware

import (
	"os"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Files is a build of OVMF: its code, and the matching template for its variables.
type Files struct{ Code, Vars string }

// Find returns the host's firmware. secure selects Secure Boot with Microsoft's keys. Errors: ErrUnsupported, which names the package.
func Find(secure bool) (Files, error) {
	const debian, fedora = "/usr/share/OVMF/OVMF_", "/usr/share/edk2/ovmf/OVMF_"
	candidates := []Files{
		{debian + "CODE_4M.fd", debian + "VARS_4M.fd"},
		{fedora + "CODE.fd", fedora + "VARS.fd"},
		{fedora + "CODE.secboot.fd", fedora + "VARS.fd"}, // without enrolled keys, it boots anything
	}
	if secure {
		candidates = []Files{
			{debian + "CODE_4M.secboot.fd", debian + "VARS_4M.ms.fd"},
			{fedora + "CODE.secboot.fd", fedora + "VARS.secboot.fd"},
		}
	}
	for _, f := range candidates {
		_, noCode := os.Stat(f.Code)
		if _, noVars := os.Stat(f.Vars); noCode == nil && noVars == nil {
			return f, nil
		}
	}
	return Files{}, errdefs.Unsupportedf("UEFI firmware is not installed: install the package ovmf (Debian, Ubuntu) or edk2-ovmf (Fedora, RHEL)")
}
