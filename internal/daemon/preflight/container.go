package preflight

import (
	"context"
	"strings"
)

func checkContainers(ctx context.Context, s Settings) []Finding {
	if s.Containers == nil {
		return nil
	}
	return []Finding{evalContainers(s.Containers(ctx))}
}

// evalContainers takes the version of runc, or an error that ends with its remedy.
func evalContainers(runc string, err error) Finding {
	const check = "container engine"
	if err == nil {
		return hint(check, "runc "+runc, "containers share this kernel: install its security updates promptly, and runc's")
	}
	detail, remedy, ok := strings.CutLast(err.Error(), ": ")
	if !ok {
		return fail(check, err.Error(), "remove the setting container-projects")
	}
	return fail(check, detail, remedy)
}
