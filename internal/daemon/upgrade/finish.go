package upgrade

import (
	"context"
	"net/http"
	"time"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/audit"
)

const finishPath = Path + "/finish"

// Finish lets the cluster of a server's data directory write the formats of its release, which older releases cannot read.
func Finish(ctx context.Context, dataDir string) error {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	return local(dataDir, finishPath).call(ctx, http.MethodPost, nil, nil, &struct{}{})
}

func (rl Relay) finish(r *http.Request) (any, error) {
	err := rl.Finish(r.Context())
	if err == nil {
		rl.Audit(audit.Record{Time: time.Now(), Key: "local", Role: types.KeyRoot, Operation: "POST " + finishPath, Status: http.StatusOK})
	}
	return struct{}{}, err
}
