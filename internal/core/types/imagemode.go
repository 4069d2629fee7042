package types

import "github.com/cloister-dev/cloister/internal/core/errdefs"

// ImageMode selects what a build or a pull adds to an image. The empty mode is ImageModeE2B.
type ImageMode string

const (
	// ImageModeE2B adds the account user, tools and permissions of E2B's templates, and starts the image's services.
	ImageModeE2B ImageMode = "e2b"
	// ImageModeDocker leaves the image's files unchanged, and applies its USER and WORKDIR.
	ImageModeDocker ImageMode = "docker"
)

// ImageModeVariable is the variable that a template in ImageModeDocker has. In an ENV step, it selects the build's mode.
const ImageModeVariable = "CLOISTER_IMAGE_MODE"

// PathsVariable is the variable of a sandbox that, if it is PathsInWorkDir, starts relative file paths in its working directory, as
// ImageModeDocker does.
const (
	PathsVariable  = "CLOISTER_PATHS"
	PathsInWorkDir = "workdir"
)

// ParseImageMode rejects the empty text. Errors: ErrInvalid.
func ParseImageMode(text string) (ImageMode, error) {
	if m := ImageMode(text); m == ImageModeE2B || m == ImageModeDocker {
		return m, nil
	}
	return "", errdefs.Invalidf("image mode %.40q: expected %s or %s", text, ImageModeDocker, ImageModeE2B)
}

// ImageMode returns the mode of the build that has these settings.
func (g *GuestSettings) ImageMode() ImageMode {
	if g.Env[ImageModeVariable] == string(ImageModeDocker) {
		return ImageModeDocker
	}
	return ImageModeE2B
}
