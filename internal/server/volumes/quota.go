package volumes

import (
	"errors"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/store"
)

// limitedSize is the default size of a volume in a project with a disk quota.
const limitedSize = 10 << 30

// reserveQuota counts a new volume in its project's quota. In a project with a disk quota, a volume without a size gets limitedSize. The
// returned function undoes the reservation if it is passed an error that rules out a record. Errors: ErrExhausted.
func reserveQuota(cl *cluster.Cluster, v *types.Volume) (give func(error), err error) {
	quota, _ := cl.Quotas.Of(v.Project)
	if v.SizeBytes == 0 && quota.DiskBytes > 0 {
		v.SizeBytes = limitedSize
	}
	p, bytes := v.Project, v.SizeBytes
	if err := cl.Quotas.ChargeDisk(p, bytes); err != nil {
		return nil, err
	}
	return func(err error) {
		if err != nil && !errors.Is(err, store.ErrUnconfirmed) {
			cl.Quotas.RefundDisk(p, bytes)
		}
	}, nil
}
