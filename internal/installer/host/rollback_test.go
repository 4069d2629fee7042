package host

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/lib/durable"
)

func TestRestartOrRestore(t *testing.T) {
	for name, tc := range map[string]struct{ startsWith, wantFile, wantErr string }{
		"new settings work": {"new", "new", ""},
		"old settings work": {"old", "old", "restored the previous settings"},
		"neither works":     {"", "old", "neither the new nor the previous settings"},
	} {
		settings, added := filepath.Join(t.TempDir(), "settings"), filepath.Join(t.TempDir(), "added")
		written := os.WriteFile(settings, []byte("old"), 0o600)
		saved, err := durable.ReadContents(settings, added)
		if err = errors.Join(written, err, os.WriteFile(settings, []byte("new"), 0o600), os.WriteFile(added, nil, 0o600)); err != nil {
			t.Fatal(err)
		}
		err = restartOrRestore(t.Context(), saved, func() error {
			if text, _ := os.ReadFile(settings); string(text) != tc.startsWith {
				return errors.New("rejected " + string(text))
			}
			return nil
		})
		if (err == nil) != (tc.wantErr == "") || err != nil && (!strings.Contains(err.Error(), tc.wantErr) || !strings.Contains(err.Error(), "rejected new")) {
			t.Errorf("%s: got %v, want %q and the cause", name, err, tc.wantErr)
		}
		text, _ := os.ReadFile(settings)
		if _, missing := os.Stat(added); string(text) != tc.wantFile || (missing == nil) != (tc.wantFile == "new") {
			t.Errorf("%s: settings %q, want %q; added file: %v", name, text, tc.wantFile, missing)
		}
	}
}
