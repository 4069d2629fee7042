package recipe

import (
	"regexp"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// The types of step that only Dockerfiles produce.
const (
	// Stage starts again from an image. Its arguments are a name and the image's sources; without sources it uses the build's base. The
	// last stage becomes the template.
	Stage = "STAGE"
	// CopyFrom has the arguments of Copy, and then the name of an earlier stage to copy from.
	CopyFrom = "COPY_FROM"
	// Unpack has the arguments of Copy, and then the names of the uploaded files to extract.
	Unpack = "UNPACK"
	// RunMount has the arguments of Run, and then a Mount in JSON for each mount.
	RunMount = "RUN_MOUNT"
)

// FinalStage is the conventional name of the last stage. No image has this name.
const FinalStage = "(final)"

const (
	maxStages       = 64
	maxStageSources = 4
	maxSecrets      = 16
	maxSecretBytes  = 64 << 10
	// copyArgs and runArgs are the numbers of arguments of Copy and Run.
	copyArgs, runArgs = 4, 2
)

// HasUpload reports whether FilesHash names an upload.
func (s Step) HasUpload() bool { return s.Type == Copy || s.Type == Unpack }

// Origin returns the stage that a valid CopyFrom reads.
func (s Step) Origin() string { return s.Args[copyArgs] }

// Archives returns the files that a valid Unpack extracts.
func (s Step) Archives() []string { return s.Args[copyArgs:] }

func checkExtended(s Step) error {
	switch n := len(s.Args); {
	case s.Type == Stage && n > 0 && n <= 1+maxStageSources && !slices.Contains(s.Args, ""):
		return nil
	case s.Type == CopyFrom && n == copyArgs+1:
		return checkCopy(Step{Args: s.Args[:copyArgs], FilesHash: "none"})
	case s.Type == Unpack && n > copyArgs:
		return checkCopy(Step{Args: s.Args[:copyArgs], FilesHash: s.FilesHash})
	case s.Type == RunMount && n > runArgs:
		if _, err := s.Mounts(); err != nil {
			return err
		}
		return checkRun(s.Args[:runArgs])
	}
	return errdefs.Invalidf("%s has missing or surplus arguments", s.Type)
}

// CheckStages validates the references between valid steps, and returns the image sources of all stages. Errors: ErrInvalid.
func CheckStages(steps []Step) (sources []string, err error) {
	var names []string
	var last Step
	for i, s := range steps {
		switch {
		case s.Type == Stage && (steps[0].Type != Stage || len(names) == maxStages || slices.Contains(names, s.Args[0])):
			return nil, errdefs.Invalidf("step %d: expected at most %d stages with distinct names, and no step before the first", i+1, maxStages)
		case s.Type == Stage:
			last, names, sources = s, append(names, s.Args[0]), append(sources, s.Args[1:]...)
		case s.Type == CopyFrom && !slices.Contains(names[:max(0, len(names)-1)], s.Origin()):
			return nil, errdefs.Invalidf("step %d: %.80q is not an earlier stage", i+1, s.Origin())
		}
	}
	if len(last.Args) > 1 {
		return nil, errdefs.Invalidf("the last stage cannot have sources: it starts from those of the build")
	}
	return sources, nil
}

var secretForm = regexp.MustCompile(`^[\w.-]{1,128}$`)

// CheckSecrets validates the secrets of a build. Errors: ErrInvalid.
func CheckSecrets(secrets map[string]string) error {
	for id, value := range secrets {
		if len(secrets) > maxSecrets || !secretForm.MatchString(id) || len(value) > maxSecretBytes || strings.ContainsRune(value, 0) {
			return errdefs.Invalidf("build secret %.80q: expected at most %d secrets, each with an ID of letters, digits, '_', '.' and '-', and at most %d bytes of text",
				id, maxSecrets, maxSecretBytes)
		}
	}
	return nil
}
