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
)

// Metadata keys for what E2B's SDKs have no option for.
const (
	keyImage     = types.LabelPrefix + "image"
	keyImageMode = types.LabelPrefix + "image-mode"
	keyImageUser = types.LabelPrefix + "image-user"
	keySize      = types.LabelPrefix + "size"
)

// applyMetadata sets a request's template and missing resources from its metadata. It is idempotent. Errors: ErrInvalid.
func applyMetadata(req *CreateRequest) error {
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
	if on, err := wantsImageUser(req.Metadata, false); err != nil {
		return err
	} else if on && !imagename.Has(req.Template) {
		return errdefs.Invalidf("metadata %s applies only to image names; set the user of template %.80q in its build", keyImageUser, req.Template)
	}
	if text, ok := req.Metadata[keyImageMode]; ok {
		var err error
		if req.Puller.Mode, err = types.ParseImageMode(strings.ToLower(text)); err != nil {
			return fmt.Errorf("metadata %s: %w", keyImageMode, err)
		}
		if !imagename.Has(req.Template) {
			return errdefs.Invalidf("metadata %s applies only to image names; set %s in the build of template %.80q", keyImageMode, types.ImageModeVariable, req.Template)
		}
	}
	size, err := parseSize(req.Metadata[keySize])
	req.Resources = cluster.Merge(req.Resources, size)
	return err
}

func wantsImageUser(metadata map[string]string, byDefault bool) (bool, error) {
	on, ok := map[string]bool{"": byDefault, "true": true, "on": true, "1": true, "false": false, "off": false, "0": false}[strings.ToLower(metadata[keyImageUser])]
	if !ok {
		return false, errdefs.Invalidf("metadata %s=%.40q: expected true or false", keyImageUser, metadata[keyImageUser])
	}
	return on, nil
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
	asImage, _ := wantsImageUser(req.Metadata, project.ImageUser) // applyMetadata has validated it
	if req.Metadata[keyImageUser] != "" {                         // an option of E2B's mode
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
