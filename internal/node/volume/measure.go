package volume

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/node/filetree"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// MeasureVolume implements agent.v1. Like du, it counts allocated blocks, and a file with several links once.
func (k *Manager) MeasureVolume(ctx context.Context, req *agentv1.MeasureVolumeRequest) (*agentv1.MeasureVolumeResponse, error) {
	used, err := k.measure(ctx, types.VolumeID(req.GetVolumeId()))
	if err != nil {
		return nil, fmt.Errorf("measure volume %.80s: %w", req.GetVolumeId(), err)
	}
	return &agentv1.MeasureVolumeResponse{UsedBytes: used}, nil
}

func (k *Manager) measure(ctx context.Context, id types.VolumeID) (used int64, err error) {
	const blockBytes = 512
	dir, err := k.Files(ctx, id)
	if err != nil {
		return 0, err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return 0, err
	}
	defer func() { _ = root.Close() }() // read-only
	linked := make(map[uint64]bool)
	err = filetree.Walk(ctx, root, func(_ context.Context, _ *os.Root, info fs.FileInfo, _ string) error {
		if st, ok := info.Sys().(*syscall.Stat_t); ok && !linked[st.Ino] {
			used += st.Blocks * blockBytes
			if st.Nlink > 1 && !info.IsDir() {
				linked[st.Ino] = true
			}
		}
		return nil
	})
	return used, err
}
