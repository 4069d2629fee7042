package daemon

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/node/guestnet"
)

// TestNetworkPoolFitsTheRange uses the default pool-max of 96 CPUs with the smallest range.
func TestNetworkPoolFitsTheRange(t *testing.T) {
	cfg := &config.Config{NetworkRange: "10.231.0.0/24", PoolMax: 384}
	m, err := guestnet.New(guestnet.Config{Range: cfg.Range(), Name: "t1e2s3", PoolSize: networkPool(cfg)})
	if err != nil {
		t.Fatal(err)
	}
	m.Close()
}

func TestRestartInAShortageRetainsTheDiskCapacity(t *testing.T) {
	cfg := config.Default()
	cfg.DataDir, cfg.Storage, cfg.ReservedDisk = t.TempDir(), "dir", 1<<20
	const earlier = 1 << 52
	if err := os.Mkdir(filepath.Join(cfg.DataDir, "node"), 0o700); err != nil {
		t.Fatal(err)
	}
	rememberFree(cfg, earlier)
	if got, _, err := capacityOf(cfg); err != nil || got.DiskBytes >= earlier {
		t.Errorf("with ample space: %d bytes, %v; want the capacity of what is free now", got.DiskBytes, err)
	}
	cfg.ReservedDisk = earlier / 2
	if got, _, err := capacityOf(cfg); err != nil || got.DiskBytes != int64(earlier/2*cfg.OvercommitDisk) {
		t.Errorf("in a shortage: %d bytes, %v; want the capacity from before", got.DiskBytes, err)
	}
}
