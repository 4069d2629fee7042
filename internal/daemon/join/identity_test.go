package join

import (
	"errors"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/cloister-dev/cloister/internal/daemon/config"
)

func TestRecoveredServerRetainsItsChoices(t *testing.T) {
	cfg := &config.Config{DataDir: t.TempDir(), NodeName: "hostname", NodeLabels: []string{"zone=new"}}
	joined := Choices{Name: "chosen", Labels: map[string]string{"zone": "old", "gpu": "yes"}}
	last := config.Start{Command: "run", Flags: []string{"--pool-min=1"}}
	if err := errors.Join(joined.write(cfg.DataDir), last.Write(cfg.DataDir), StoreChoicesAsFlags(cfg)); err != nil {
		t.Fatal(err)
	}
	got, err := config.ReadStart(cfg.DataDir)
	if diff := cmp.Diff([]string{"--pool-min=1", "--node-name=chosen", "--node-labels=zone=new,gpu=yes"}, got.Flags); err != nil || diff != "" {
		t.Errorf("flags (-want +got): %v\n%s", err, diff)
	}
}
