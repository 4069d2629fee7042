package daemon

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func TestSharedStoreDiskIsReported(t *testing.T) {
	cfg := &config.Config{DataDir: t.TempDir()}
	dir := datadir.StoreDir(cfg.DataDir)
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.Mkdir(filepath.Join(cfg.DataDir, "node"), 0o700)); err != nil || storeDiskFindings(cfg) != nil {
		t.Fatalf("a single server: %v, %v", storeDiskFindings(cfg), err)
	}
	if err := (store.PeerFile{ID: "abcdef"}).Write(dir); err != nil {
		t.Fatal(err)
	}
	if got := storeDiskFindings(cfg); len(got) != 1 || got[0].Level != preflight.LevelWarn {
		t.Errorf("one of several servers: %v", got)
	}
	if cfg.ServerOnly = true; storeDiskFindings(cfg) != nil {
		t.Errorf("a server without guests: %v", storeDiskFindings(cfg))
	}
}

func TestDisksBelow(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := errors.Join(
		os.MkdirAll("sda/sda2/partition", 0o700), os.Mkdir("sdb", 0o700), os.MkdirAll("dm-0/slaves", 0o700), os.MkdirAll("loop0/loop", 0o700),
		os.Symlink("../../sda/sda2", "dm-0/slaves/sda2"), os.Symlink("../../sdb", "dm-0/slaves/sdb"), os.WriteFile("loop0/loop/backing_file", []byte("storage.img\n"), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	for device, want := range map[string][]string{"dm-0": {"sda", "sdb"}, "loop0": disksOf(".")} {
		if got := disksBelow(device); !slices.Equal(got, want) {
			t.Errorf("%s is on %v, want %v", device, got, want)
		}
	}
}
