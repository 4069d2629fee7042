package migration

import (
	"testing"

	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestPointRecordFollowsTheMounts(t *testing.T) {
	if sameSettings(&types.Sandbox{}, &types.Sandbox{Volumes: []types.VolumeMount{{Name: "data", Path: "/data"}}}) {
		t.Error("a recovery on another node would bring back a removed mount")
	}
}
