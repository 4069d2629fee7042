package preflight

import (
	"strings"
	"testing"
)

func TestAccountWithAReservedID(t *testing.T) {
	const usual = "root:x:0:0::/root:/bin/sh\n\n# comment\nnobody:x:65534:65534::/:/bin/false\n"
	if f := evalUsers(usual); f.Remedy != "" {
		t.Errorf("usual accounts: %+v", f)
	}
	if f := evalUsers(usual + "backup:x:65529:\n"); f.Remedy == "" || !strings.Contains(f.Detail, "backup") {
		t.Errorf("a conflict: %+v", f)
	}
}
