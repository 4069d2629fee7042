package types

import (
	"strings"
	"testing"
)

func TestCompatibilityCanRestore(t *testing.T) {
	node := func(arch, version string, features ...string) *Compatibility {
		n := Node{Architecture: arch, Engines: []string{"gvisor"}, EngineVersions: map[string]string{"gvisor": version}, CPUFeatures: features}
		return n.Compatibility()
	}
	made := node("amd64", "v2", "sse2", "avx")
	for _, tt := range []struct {
		name string
		at   *Compatibility
		want string // part of the mismatch, or "" if the node can restore the checkpoint
	}{
		{"identical", node("amd64", "v2", "avx", "sse2"), ""},
		{"more", node("amd64", "v2", "avx", "avx2", "sse2", "xsave"), ""},
		{"itself", made, ""},
		{"unknown", nil, ""},
		{"nothing reported", node("", ""), ""},
		{"another architecture", node("arm64", "v2"), "has architecture arm64, but the checkpoint was created on amd64"},
		{"another version", node("amd64", "v1", "avx", "sse2"), "its gvisor is v1, but the checkpoint was created by v2"},
		{"less", node("amd64", "v2", "sse2"), "lacks avx,"},
		{"last CPU flag missing", node("amd64", "v2", "avx"), "lacks sse2,"},
		{"others", node("amd64", "v2", "abc", "xyz"), "lacks avx,"},
	} {
		got := tt.at.Mismatch(made)
		if tt.at.CanRestore(made) != (tt.want == "") || !strings.Contains(got, tt.want) || (got == "") != (tt.want == "") {
			t.Errorf("%s: %v, %q", tt.name, tt.at.CanRestore(made), got)
		}
	}
	if !made.CanRestore(nil) {
		t.Error("a checkpoint without compatibility data is rejected")
	}
}

func TestKVMCheckpointsNeedAKVMNode(t *testing.T) {
	kvm, plain := (&Node{GVisorKVM: true}).Compatibility(), (&Node{}).Compatibility()
	if why := plain.Mismatch(kvm); !strings.Contains(why, "gvisor-kvm") {
		t.Errorf("a KVM checkpoint on another node: %q", why)
	}
	if !kvm.CanRestore(plain) || !plain.CanRestore(kvm.ForBoot()) {
		t.Error("a KVM node must restore any checkpoint, and its saved files must boot anywhere")
	}
}
