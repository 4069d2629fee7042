package daemon

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestRangeMustIncludeRunningVMs(t *testing.T) {
	for _, tt := range []struct {
		networkRange, link string
		want               error
	}{
		{"10.231.0.0/16", "lo", nil},
		{"10.77.0.0/16", "lo", errdefs.ErrConflict},
		{"10.77.0.0/16", "clo-rebooted", nil},
	} {
		d, id := &environment{cfg: &config.Config{DataDir: t.TempDir(), NetworkRange: tt.networkRange}}, string(types.NewVMID())
		dir := d.path("node", "vms", id)
		record := fmt.Sprintf(`{"id":%q,"name":"web","started":true,"network":{"link":%q,"guest_addr":"10.231.0.3"}}`, id, tt.link)
		if err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(filepath.Join(dir, "machine.json"), []byte(record), 0o600)); err != nil {
			t.Fatal(err)
		}
		if err := checkRunningVMs(d.cfg); !errors.Is(err, tt.want) {
			t.Errorf("%+v: got %v", tt, err)
		}
	}
}
