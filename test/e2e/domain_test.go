package e2e_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cloister-dev/cloister/test/harness"
)

// TestSDKWithDomainOnly runs the SDK in the environment that `cloister env` prints, without DNS setup or explicit URLs.
func TestSDKWithDomainOnly(t *testing.T) {
	t.Parallel()
	d := harness.Start(t, harness.Debian, "--pool-max", "0")
	here := filepath.Join(harness.Root(), "test", "e2e")
	harness.InstallPackages(t, here)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	out, code := d.CLI(ctx, "env", "--json")
	var set map[string]string
	if err := json.Unmarshal([]byte(out), &set); err != nil || code != 0 {
		t.Fatalf("cloister env exited with %d: %v\n%s", code, err, out)
	}
	key := []string{"--api-key", set["E2B_API_KEY"]}
	if out, code := d.CLI(ctx, append([]string{"key", "create", "more"}, key...)...); code != 5 {
		t.Errorf("the key of cloister env creates a key: exit code %d, %s", code, out)
	}
	if again, _ := d.CLI(ctx, "env", "--json"); again != out {
		t.Errorf("a second cloister env printed %s, want %s", again, out)
	}
	if out, code := d.CLI(ctx, "key", "revoke", "env"); code != 0 {
		t.Fatalf("key revoke: exit code %d, %s", code, out)
	}
	if out, _ = d.CLI(ctx, "env", "--json"); json.Unmarshal([]byte(out), &set) != nil || set["E2B_API_KEY"] == key[1] {
		t.Fatalf("after the revocation, cloister env printed %s", out)
	}
	var env []string
	for _, kv := range os.Environ() {
		if !strings.HasPrefix(kv, "E2B_") {
			env = append(env, kv)
		}
	}
	for name, value := range set {
		env = append(env, name+"="+value)
	}
	runNode(t, here, env, filepath.Join("domain", "domain.test.mjs"))
}
