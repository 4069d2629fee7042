package vms

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

// UsageHistory returns the samples that a VM's node has recorded, oldest first.
func (vs *Manager) UsageHistory(ctx context.Context, v *types.VM) ([]types.VMUsage, error) {
	const maxBytes = 1 << 20
	ctx, cancel := context.WithTimeout(ctx, vs.cluster.Limits.CallDeadline)
	defer cancel()
	body, err := vs.client.request(ctx, v.Node, http.MethodPost, "/vms/"+string(v.ID)+"/usage", nil)
	if errors.Is(err, errdefs.ErrUnsupported) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	var samples []types.VMUsage
	err = json.NewDecoder(io.LimitReader(body, maxBytes)).Decode(&samples)
	return samples, errors.Join(err, body.Close())
}
