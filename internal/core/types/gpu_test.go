package types

import "testing"

func TestHasGPUModel(t *testing.T) {
	for _, tt := range []struct {
		has, wanted string
		want        bool
	}{
		{"NVIDIA H200", "", true},
		{"NVIDIA H200", "h200", true},
		{"NVIDIA H200", "NVIDIA H200", true},
		{"NVIDIA A100-SXM4-80GB", "A100 80gb", true},
		{"NVIDIA GeForce RTX 4090", "rtx_4090", true},
		{"NVIDIA A100-SXM4-40GB", "a100-80gb", false},
		{"NVIDIA A100-SXM4-80GB", "a10", false},
		{"NVIDIA L40S", "l4", false},
		{"NVIDIA H200, NVIDIA A10", "h200", false},
		{"NVIDIA H200, NVIDIA A10", "nvidia", true},
	} {
		if got := (Resources{GPUModel: tt.has}).HasGPUModel(tt.wanted); got != tt.want {
			t.Errorf("%q has %q: got %t", tt.has, tt.wanted, got)
		}
	}
}

func TestCheckGPUs(t *testing.T) {
	for size, valid := range map[Resources]bool{
		{}: true, {GPUs: MaxGPUs, GPUModel: "h200"}: true,
		{GPUs: -2}: false, {GPUs: MaxGPUs + 1}: false, {GPUModel: "h200"}: false, {GPUs: 1, GPUModel: "-"}: false, {GPUs: 1, GPUModel: "h\x1b"}: false,
	} {
		if err := size.CheckGPUs(); (err == nil) != valid {
			t.Errorf("%+v: %v", size, err)
		}
	}
}
