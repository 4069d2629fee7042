package backup_test

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/backup"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/datadir"
	"github.com/cloister-dev/cloister/internal/daemon/discovery"
	"github.com/cloister-dev/cloister/internal/server/store"
)

func launchAs(t *testing.T, dir, name string, id uint32) discovery.Record {
	t.Helper()
	writeFile(t, filepath.Join(dir, config.StartFile), name)
	r := must(discovery.New(id, auth.LaunchKey("key of "+name)))(t)
	if err := r.Write(filepath.Join(dir, discovery.File)); err != nil {
		t.Fatal(err)
	}
	return r
}

// The leader that wrote a backup can join again only if the restored server has another identity.
func TestIdentityOfARestoredServer(t *testing.T) {
	t.Parallel()
	s, _ := openServer(t, t.TempDir())
	if _, err := restore(t.Context(), create(t, s, false), backup.RestoreOptions{DataDir: t.TempDir(), LaunchID: 9}); !errors.Is(err, errdefs.ErrInvalid) {
		t.Errorf("a launch ID for a cluster that was not launched: %v, want ErrInvalid", err)
	}
	leader := launchAs(t, s.DataDir, "leader", 1)
	content := create(t, s, false)
	for name, tc := range map[string]struct {
		serverOf, wantStart string
		id, wantID          uint32
	}{
		"standby":                   {serverOf: must(s.Store.ClusterID(t.Context()))(t), wantStart: "own", wantID: 2},
		"server of another cluster": {serverOf: "other", wantStart: "leader", wantID: 1},
		"empty host with an ID":     {id: 9, wantStart: "leader", wantID: 9},
	} {
		dir := t.TempDir()
		if tc.serverOf != "" {
			launchAs(t, dir, "own", 2)
			writeFile(t, filepath.Join(datadir.StoreDir(dir), "booted"), "")
			if err := (store.PeerFile{ID: "bbbbbb", ClusterID: tc.serverOf}).Write(datadir.StoreDir(dir)); err != nil {
				t.Fatal(err)
			}
		}
		must(restore(t.Context(), content, backup.RestoreOptions{DataDir: dir, Replace: true, LaunchID: tc.id}))(t)
		got, start := must(discovery.Read(filepath.Join(dir, discovery.File)))(t), readFile(filepath.Join(dir, config.StartFile))
		if start != tc.wantStart || got.CheckSame(tc.wantID, leader.Key) != nil || (got.Machine == leader.Machine) != (tc.wantID == leader.Number) {
			t.Errorf("%s: start %q, launch record %+v", name, start, got)
		}
	}
}
