package sandboxes

import (
	"errors"
	"testing"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
)

func TestImageAndSizeFromMetadata(t *testing.T) {
	for size, want := range map[string]types.Resources{
		"md": {MilliCPU: 2000, MemoryBytes: 4 << 30, DiskBytes: 1}, "CPU=0.5, memory=1.5Gi,disk=9GiB": {MilliCPU: 500, MemoryBytes: 3 << 29, DiskBytes: 1},
		"GPU=2, gpu-model=A100-80GB": {DiskBytes: 1, GPUs: 2, GPUModel: "a100-80gb"}, "gpus=0": {DiskBytes: 1, GPUs: types.NoGPUs},
	} {
		req := CreateRequest{Template: "base", Resources: types.Resources{DiskBytes: 1}, Metadata: map[string]string{keyImage: "python:3", keySize: size}}
		for range 2 {
			if err := parseMetadata(&req); err != nil || req.Template != "docker://python:3" || req.Resources != want {
				t.Errorf("%s: %s, %+v, %v", size, req.Template, req.Resources, err)
			}
		}
	}
	for key, values := range map[string][]string{
		keyImage: {"", "python:3"}, keyImageUser: {"maybe", "true"}, keySize: {"huge", "cpu=NaN", "cpu=0", "memory=-1", "memory=", "tpu=1", "gpu=0.5", "gpu=-1", "gpu=all", "gpu-model=", "cpu=1,cpu=2"},
	} {
		for _, value := range values {
			if err := parseMetadata(&CreateRequest{Template: "app", Metadata: map[string]string{key: value}}); !errors.Is(err, errdefs.ErrInvalid) {
				t.Errorf("%s=%s: %v", key, value, err)
			}
		}
	}
}

func FuzzParseSize(f *testing.F) {
	f.Add("cpu=2,memory=4GiB,disk=1e99t")
	f.Fuzz(func(t *testing.T, text string) {
		if r, err := parseSize(text); min(r.MilliCPU, r.MemoryBytes, r.DiskBytes) < 0 || err != nil && !errors.Is(err, errdefs.ErrInvalid) {
			t.Errorf("%+v, %v", r, err)
		}
	})
}
