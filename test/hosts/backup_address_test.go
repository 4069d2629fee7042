package hosts_test

import (
	"strings"
	"syscall"
	"testing"

	"github.com/cloister-dev/cloister/test/harness"
)

func TestRestoreWarnsOfOldAddress(t *testing.T) {
	t.Setenv("CLOISTER_BACKUP_PASSPHRASE", "correct horse battery")
	c, backups := harness.NewCluster(t, harness.Shape{}), t.TempDir()
	mustRun(t, c.Server, "backup", "create", backups)
	c.Server.Signal(syscall.SIGTERM)
	for _, moved := range []bool{false, true} {
		if moved {
			c.Lab.Readdress(c.Server)
		}
		out, code := try(t, c.Server, "restore", backups, "--replace", "--no-start")
		if code != 0 || strings.Contains(out, "--advertise") != moved {
			t.Errorf("new address %t: exit code %d, %s", moved, code, out)
		}
	}
}
