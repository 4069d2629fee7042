package types

import (
	"slices"
	"strconv"
	"strings"
	"unicode"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// MaxGPUs limits the GPUs of a node, and so those of a sandbox.
	MaxGPUs = 64
	// NoGPUs is the value of Resources.GPUs with which a request overrides the GPUs that it would inherit.
	NoGPUs = -1
	// GPUModelSeparator separates the models in the capacity of a node that has several.
	GPUModelSeparator = ", "

	maxGPUModel = 64
)

// The keys of Node.MissingEngines that explain why a node offers none of its listed GPUs, or none to gVisor.
const (
	MissingGPU       = "gpu"
	MissingGVisorGPU = "gvisor-gpu"
)

// FormatGPUs formats a number of GPUs with its noun.
func FormatGPUs(n int64) string {
	if n == 1 {
		return "1 GPU"
	}
	return strconv.FormatInt(n, 10) + " GPUs"
}

// CheckGPUs validates the GPUs of a sandbox. Errors: ErrInvalid.
func (r Resources) CheckGPUs() error {
	switch {
	case r.GPUs < 0 || r.GPUs > MaxGPUs:
		return errdefs.Invalidf("%d GPUs: must be 0 to %d", r.GPUs, MaxGPUs)
	case r.GPUModel == "":
		return nil
	case len(r.GPUModel) > maxGPUModel || len(modelWords(r.GPUModel)) == 0 || strings.ContainsFunc(r.GPUModel, unicode.IsControl):
		return errdefs.Invalidf("GPU model %.80q: expected words of its name, such as h100 or a100-80gb, in at most %d bytes", r.GPUModel, maxGPUModel)
	case r.GPUs == 0:
		return errdefs.Invalidf("GPU model %q: specify the number of GPUs too", r.GPUModel)
	}
	return nil
}

// HasGPUModel reports whether each GPU of a node's capacity is of the wanted model: its name has every word of wanted, in any case.
// "a100-80gb" matches "NVIDIA A100-SXM4-80GB", and "a10" does not.
func (r Resources) HasGPUModel(wanted string) bool {
	words := modelWords(wanted)
	for model := range strings.SplitSeq(r.GPUModel, GPUModelSeparator) {
		has := modelWords(model)
		if slices.ContainsFunc(words, func(w string) bool { return !slices.Contains(has, w) }) {
			return false
		}
	}
	return true
}

func modelWords(model string) []string {
	return strings.FieldsFunc(strings.ToLower(model), func(c rune) bool { return !unicode.IsLetter(c) && !unicode.IsDigit(c) })
}

// CheckGPUs returns ErrUnsupported if the size has GPUs, and the engine cannot give them to a sandbox.
func (e Engine) CheckGPUs(size Resources) error {
	if size.GPUs > 0 && e.UsesVM() {
		return errdefs.Unsupportedf("the engine %s has no GPUs: choose the engine %s or %s", e, EngineGVisor, EngineContainer)
	}
	return nil
}

// WithGPUs returns the properties that a sandbox of the given size depends on, even while it is paused. m may be nil.
func (m *Compatibility) WithGPUs(size Resources) *Compatibility {
	if size.GPUs <= 0 {
		return m
	}
	return m.Needing(FeatureGPUs)
}

// CheckLiveMove returns ErrConflict if the sandbox can only move while it is paused.
func (b *Sandbox) CheckLiveMove() error {
	switch {
	case !b.Engine.SavesMemory():
		return errdefs.Conflictf("sandbox %s cannot move while it runs, because the engine %s cannot save memory: pause it with --files first", b.ID, b.Engine)
	case b.Resources.GPUs > 0:
		return errdefs.Conflictf("sandbox %s cannot move while it runs, because it has a GPU: pause it first", b.ID)
	}
	return nil
}
