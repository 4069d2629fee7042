package types

import (
	"cmp"
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// KeyCreateWait is the metadata key with the time that a sandbox's create, forks and resumes wait for capacity or quota.
	KeyCreateWait = LabelPrefix + "create-wait"
	// MaxCreateWait limits that time.
	MaxCreateWait = time.Hour
	// KeyCommandText is the metadata key that the server sets on the sandboxes of a project with SandboxDefaults.CommandText.
	KeyCommandText = LabelPrefix + "command-text"
	// DefaultMemoryBytes is the default of the setting sandbox-memory.
	DefaultMemoryBytes = 512 << 20
)

// The values of SandboxDefaults.BuildEnv.
const (
	BuildEnvAll       = "all"
	BuildEnvNone      = "none"
	BuildEnvNonSecret = "non-secret"
)

// SandboxDefaults are a project's defaults for its new sandboxes. Requests and templates override them.
type SandboxDefaults struct {
	// CheckpointEvery is the default of KeyCheckpointEvery.
	CheckpointEvery string `json:"checkpoint_every,omitempty"`
	// Engine is the name of the default engine. Empty means the cluster's.
	Engine string `json:"engine,omitempty"`
	// ConvertSaves makes a request to save memory save only the files, if the sandbox's engine cannot save memory. It also applies to
	// existing sandboxes.
	ConvertSaves bool `json:"convert_saves,omitempty"`
	// CreateWait is the default of KeyCreateWait.
	CreateWait string `json:"create_wait,omitempty"`
	// BuildEnv selects the variables that a template retains from a build through E2B's API. It is empty in a project that is older
	// than the option. Such a project retains all, with a warning.
	BuildEnv string `json:"build_env,omitempty"`
	// ImageUser applies the USER and WORKDIR of an image to the sandboxes that are created from its name.
	ImageUser bool `json:"image_user,omitempty"`
	// ImageMode applies to new builds, and to creates from image names. If it is empty, their purpose decides.
	ImageMode ImageMode `json:"image_mode,omitempty"`
	// ImageNameMode applies to image names without ImageMode. It is E2B's in a project that used such names when that was the default. It is
	// empty only until a server of 0.7 has examined the project.
	ImageNameMode ImageMode `json:"image_name_mode,omitempty"`
	// CommandText stores the text of commands in the records of sandboxes.
	CommandText bool `json:"command_text,omitempty"`
	// Services is valid for ParseServices. Like Retention, it also applies to existing objects.
	Services  string    `json:"services,omitempty"`
	Retention Retention `json:"retention,omitzero"`
}

// ModeOfImageNames returns the image mode of creates and pulls that select none.
func (d SandboxDefaults) ModeOfImageNames() ImageMode {
	if d.ImageUser { // an option of E2B's mode
		return cmp.Or(d.ImageMode, ImageModeE2B)
	}
	return cmp.Or(d.ImageMode, d.ImageNameMode, ImageModeDocker)
}

// ParseCreateWait parses how long a create waits. A bare number is seconds. It returns 0 for "", "0" and "off". Errors: ErrInvalid.
func ParseCreateWait(text string) (time.Duration, error) {
	word := strings.ToLower(strings.TrimSpace(text))
	if word == "" || word == IntervalOff {
		return 0, nil
	}
	if isDecimal(word) {
		word += "s"
	}
	d, err := time.ParseDuration(word)
	if err != nil || d < 0 || d > MaxCreateWait {
		return 0, errdefs.Invalidf("create wait %.40q: expected a duration of at most 1h, such as 45s or 10m, or %s", text, IntervalOff)
	}
	return d, nil
}

func isDecimal(word string) bool { return strings.Trim(word, "0123456789.") == "" }

// RetainedBuildEnv returns BuildEnv, which a project from before 0.5 lacks.
func (d SandboxDefaults) RetainedBuildEnv() string { return cmp.Or(d.BuildEnv, BuildEnvNonSecret) }

// CheckBuildEnv validates a new value of SandboxDefaults.BuildEnv. Errors: ErrInvalid.
func CheckBuildEnv(text string) error {
	if text != BuildEnvAll && text != BuildEnvNone && text != BuildEnvNonSecret {
		return errdefs.Invalidf("build variables %.40q: expected %s, %s or %s", text, BuildEnvNonSecret, BuildEnvAll, BuildEnvNone)
	}
	return nil
}
