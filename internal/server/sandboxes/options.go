package sandboxes

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"strconv"
	"strings"

	"github.com/docker/go-units"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
	"github.com/cloister-dev/cloister/internal/server/volumes"
)

// Metadata keys for what E2B's SDKs have no option for.
const (
	keyImage     = types.LabelPrefix + "image"
	keyImageMode = types.LabelPrefix + "image-mode"
	keyImageUser = types.LabelPrefix + "image-user"
	keySize      = types.LabelPrefix + "size"
)

// options are what the metadata of a create specifies. Package admission reads its create-wait, and package networks its network.
type options struct {
	// isImage means that the template is an image name.
	isImage bool
	// imageUser is whether the sandbox gets the user of its image, or nil for the project's default.
	imageUser *bool
	// engine is empty for the default.
	engine string
	// mounts include the request's Volumes.
	mounts      []volumes.MountRequest
	constraints cluster.Constraints
}

// parseMetadata sets a request's options, image mode, template and missing resources from its metadata. Errors: ErrInvalid.
func parseMetadata(req *CreateRequest) error {
	o := &req.options
	o.engine = req.Metadata[types.KeyEngine]
	if err := parseImageKeys(req); err != nil {
		return err
	}
	size, sizeErr := parseSize(req.Metadata[keySize])
	req.Resources = cluster.Merge(req.Resources, size)
	var mountsErr, constraintsErr error
	o.mounts, mountsErr = volumes.WithMetadata(req.Volumes, req.Metadata)
	o.constraints, constraintsErr = cluster.ParseConstraints(req.Metadata)
	return cmp.Or(sizeErr, checkInterval(req.Metadata), mountsErr, constraintsErr)
}

// parseImageKeys is the part of parseMetadata for image names.
func parseImageKeys(req *CreateRequest) (err error) {
	if text, ok := req.Metadata[keyImage]; ok {
		image, err := imagename.Parse(text)
		if err != nil {
			return fmt.Errorf("metadata %s: %w", keyImage, err)
		}
		if req.Template != templates.DefaultTemplate && req.Template != image.String() { // the SDKs send the default's name
			return errdefs.Invalidf("template %.80q and metadata %s: specify only one of the two", req.Template, keyImage)
		}
		req.Template = image.String()
	}
	req.options.isImage = imagename.Has(req.Template)
	if text := req.Metadata[keyImageUser]; text != "" {
		on, ok := map[string]bool{"true": true, "on": true, "1": true, "false": false, "off": false, "0": false}[strings.ToLower(text)]
		if !ok {
			return errdefs.Invalidf("metadata %s=%.40q: expected true or false", keyImageUser, text)
		}
		if on && !req.options.isImage {
			return errdefs.Invalidf("metadata %s applies only to image names; set the user of template %.80q in its build", keyImageUser, req.Template)
		}
		req.options.imageUser = &on
	}
	if text, ok := req.Metadata[keyImageMode]; ok {
		if req.Puller.Mode, err = types.ParseImageMode(strings.ToLower(text)); err != nil {
			return fmt.Errorf("metadata %s: %w", keyImageMode, err)
		}
		if !req.options.isImage {
			return errdefs.Invalidf("metadata %s applies only to image names; set %s in the build of template %.80q", keyImageMode, types.ImageModeVariable, req.Template)
		}
	}
	return nil
}

// parseSize parses a size's name, or a list such as "cpu=2,memory=4GiB,disk=20GiB,gpu=1,gpu-model=h100". Omitted resources are 0.
func parseSize(text string) (r types.Resources, err error) {
	named := map[string]string{"xs": "cpu=1,memory=1g", "sm": "cpu=1,memory=2g", "md": "cpu=2,memory=4g", "lg": "cpu=4,memory=8g", "xl": "cpu=8,memory=16g"}
	list := strings.ToLower(strings.TrimSpace(text))
	if list == "" {
		return r, nil
	}
	fields := map[string]*int64{"cpu": &r.MilliCPU, "memory": &r.MemoryBytes, "disk": &r.DiskBytes, "gpu": &r.GPUs, "gpus": &r.GPUs}
	for part := range strings.SplitSeq(cmp.Or(named[list], list), ",") {
		name, value, _ := strings.Cut(strings.TrimSpace(part), "=")
		if name == "gpu-model" && r.GPUModel == "" && value != "" {
			r.GPUModel = value
			continue
		}
		field, n := fields[name], parseAmount(name, value)
		if field == nil || *field != 0 || n == 0 {
			return types.Resources{}, errdefs.Invalidf("metadata %s=%.80q: expected xs, sm, md, lg, xl, or a list such as cpu=2,memory=4GiB,disk=20GiB,gpu=1,gpu-model=h100", keySize, text)
		}
		*field = n
	}
	return r, nil
}

// parseAmount returns thousandths of a CPU, GPUs, or bytes. The result for invalid text is 0.
func parseAmount(resource, text string) int64 {
	switch resource {
	case "cpu":
		if n, err := strconv.ParseFloat(text, 64); err == nil && n > 0 && n < math.MaxInt32 {
			return int64(math.Round(n * 1000))
		}
		return 0
	case "gpu", "gpus":
		if n, err := strconv.ParseUint(text, 10, 31); err == nil {
			return cmp.Or(int64(n), types.NoGPUs)
		}
		return 0
	}
	n, _ := units.RAMInBytes(strings.TrimSuffix(text, "i")) // -1 after an error
	return max(0, n)
}

// resolveImage returns the build for an image name, with the settings that this request's sandbox gets.
func (c *Manager) resolveImage(ctx context.Context, req *CreateRequest) (types.Template, types.Build, error) {
	project, by := c.cluster.Defaults.Of(types.ScopeOf(ctx).Project()), req.Puller
	asImage := *cmp.Or(req.options.imageUser, &project.ImageUser)
	if req.options.imageUser != nil { // an option of E2B's mode
		by.Mode = cmp.Or(by.Mode, project.ImageMode, types.ImageModeE2B)
	}
	resolve := c.images.Resolve
	if asImage {
		resolve = c.images.ResolveWithUser
	}
	t, b, err := resolve(ctx, req.Template, by)
	if err != nil || b.Guest.ImageMode() == types.ImageModeDocker {
		return t, b, err
	}
	if asImage {
		b.Guest.User, b.Guest.WorkDir = b.Config.User, b.Config.WorkDir
	}
	b.Guest.Env = maps.Clone(b.Guest.Env)
	for _, name := range types.AccountVariables() { // earlier releases cached them
		delete(b.Guest.Env, name)
	}
	return t, b, nil
}
