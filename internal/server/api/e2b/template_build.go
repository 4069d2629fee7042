package e2b

import (
	"cmp"
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// Limits of the E2B API.
const (
	minTemplateCPU    = 1
	minTemplateMemory = 128 // MiB
	maxTemplateSize   = 1 << 30
)

// newTemplate is the body of requestBuild.
type newTemplate struct {
	Name          string   `json:"name"`
	Alias         string   `json:"alias"`
	Tags          []string `json:"tags"`
	CPUCount      *int64   `json:"cpuCount" maximum:"1000000"`
	MemoryMB      *int64   `json:"memoryMB" maximum:"1073741824"`
	MaxCPUCount   *int64   `json:"maxCpuCount" maximum:"1000000"`
	MaxMemoryMB   *int64   `json:"maxMemoryMB" maximum:"1073741824"`
	MinFreeDiskMb *int64   `json:"minFreeDiskMb" maximum:"1073741824"`
}

type requestedWire struct {
	TemplateID string   `json:"templateID"`
	BuildID    string   `json:"buildID"`
	Public     bool     `json:"public"`
	Names      []string `json:"names"`
	Aliases    []string `json:"aliases"`
	Tags       []string `json:"tags"`
}

// requestBuild registers a build. The client sends its steps with startBuild.
func (h *templateHandler) requestBuild(w http.ResponseWriter, r *http.Request) error {
	var body newTemplate
	if err := httpio.Read(w, r, &body); err != nil {
		return err
	}
	name := cmp.Or(body.Name, body.Alias)
	if name == "" {
		return errdefs.Invalidf("name is missing: expected a template name, such as my-template or my-template:v1")
	}
	size, err := body.resources()
	if err != nil {
		return err
	}
	limit, err := parseSize("maxCpuCount", body.MaxCPUCount, "maxMemoryMB", body.MaxMemoryMB)
	if err != nil {
		return err
	}
	if !size.Fits(cluster.OrElse(limit, size)) {
		return errdefs.Invalidf("maxCpuCount and maxMemoryMB must be at least cpuCount and memoryMB")
	}
	t, b, err := h.templates.AnnounceBuild(r.Context(), templates.BuildSpec{Name: name, Tags: body.Tags, Resources: size, MaxResources: limit, SDK: true})
	if err != nil {
		return err
	}
	httpio.SetCreated(r, string(t.ID), b.ID)
	return httpio.JSON(w, http.StatusAccepted, requestedWire{
		TemplateID: string(t.ID), BuildID: b.ID, Public: t.Public, Names: nonNil(t.Names), Aliases: nonNil(t.Names), Tags: nonNil(b.Tags),
	})
}

// nonNil returns an empty slice for nil, so that JSON has [] instead of null.
func nonNil(in []string) []string {
	if in == nil {
		return []string{}
	}
	return in
}

// resources returns the size of the template's sandboxes. The disk size is the free space; the image does not count against it.
func (n *newTemplate) resources() (types.Resources, error) {
	r, err := parseSize("cpuCount", n.CPUCount, "memoryMB", n.MemoryMB)
	if err != nil {
		return r, err
	}
	if v := n.MinFreeDiskMb; v != nil {
		if *v < 0 || *v > maxTemplateSize {
			return r, errdefs.Invalidf("minFreeDiskMb %d: must be 0 to %d", *v, maxTemplateSize)
		}
		r.DiskBytes = max(*v, minTemplateMemory) * mib
	}
	return r, nil
}

// startBuildBody is the body of startBuild.
type startBuildBody struct {
	FromImage         string         `json:"fromImage"`
	FromTemplate      string         `json:"fromTemplate"`
	FromImageRegistry *registryWire  `json:"fromImageRegistry"`
	Steps             []templateStep `json:"steps"`
	StartCmd          string         `json:"startCmd"`
	ReadyCmd          string         `json:"readyCmd"`
	Force             bool           `json:"force"`
}

type templateStep struct {
	Type      string   `json:"type"`
	Args      []string `json:"args"`
	FilesHash string   `json:"filesHash"`
	Force     bool     `json:"force"`
}

// registryWire is a registry login of type registry, gcp or aws.
type registryWire struct {
	Type               string `json:"type"`
	Username           string `json:"username"`
	Password           string `json:"password"`
	ServiceAccountJSON string `json:"serviceAccountJson"`
	AWSAccessKeyID     string `json:"awsAccessKeyId"`
	AWSSecretAccessKey string `json:"awsSecretAccessKey"`
}

// startBuild starts a registered build.
func (h *templateHandler) startBuild(w http.ResponseWriter, r *http.Request) error {
	var body startBuildBody
	if err := httpio.ReadBuild(w, r, &body); err != nil {
		return err
	}
	how, err := body.recipe()
	if err != nil {
		return err
	}
	how.By = httpio.CallerOf(r).Role
	if _, _, err := h.templates.StartBuild(r.Context(), r.PathValue("id"), r.PathValue("build"), how); err != nil {
		return err
	}
	w.Header().Set("Content-Length", "0") // clients fail on a chunked response
	w.WriteHeader(http.StatusAccepted)
	return nil
}

func (b *startBuildBody) recipe() (templates.Recipe, error) {
	out := templates.Recipe{FromTemplate: b.FromTemplate, StartCommand: b.StartCmd, ReadyCommand: b.ReadyCmd, Force: b.Force, SDK: true}
	if (b.FromImage == "") == (b.FromTemplate == "") {
		return out, errdefs.Invalidf("fromImage %.80q and fromTemplate %.80q: specify exactly one of the two", b.FromImage, b.FromTemplate)
	}
	for _, s := range b.Steps {
		out.Steps = append(out.Steps, recipe.Step(s))
	}
	if b.FromImage == "" {
		return out, nil
	}
	if err := b.registry(&out); err != nil {
		return out, err
	}
	out.Sources = recipe.ImageSources(withoutPlatform(b.FromImage))
	if b.FromImageRegistry != nil {
		out.Sources = out.Sources[:1]
	}
	return out, nil
}

// withoutPlatform removes the flag of a Dockerfile's FROM, which the Python SDK sends as part of the name. Like the JavaScript SDK, a
// build ignores it.
func withoutPlatform(image string) string {
	if words := strings.Fields(image); len(words) == 2 && strings.HasPrefix(words[0], "--platform=") {
		return words[1]
	}
	return image
}

// registry copies the registry login to the recipe.
func (b *startBuildBody) registry(out *templates.Recipe) error {
	login := b.FromImageRegistry
	if login == nil {
		return nil
	}
	switch login.Type {
	case "registry":
		if login.Username == "" || login.Password == "" {
			return errdefs.Invalidf("fromImageRegistry of type registry requires a username and a password")
		}
		out.RegistryUsername, out.RegistryPassword = login.Username, login.Password
	case "gcp":
		if login.ServiceAccountJSON == "" {
			return errdefs.Invalidf("fromImageRegistry of type gcp: serviceAccountJson is missing")
		}
		out.RegistryUsername, out.RegistryPassword = "_json_key", login.ServiceAccountJSON
	case "aws":
		if login.AWSAccessKeyID == "" || login.AWSSecretAccessKey == "" {
			return errdefs.Invalidf("fromImageRegistry of type aws requires awsAccessKeyId and awsSecretAccessKey")
		}
		registry, path, _ := strings.Cut(withoutPlatform(b.FromImage), "/")
		if _, _, ok := imagename.ECR(registry); !ok || path == "" { // any other registry would receive the key as a password
			return errdefs.Invalidf("fromImage %.200q: a login of type aws needs an image in ECR, such as ACCOUNT.dkr.ecr.REGION.amazonaws.com/app:1", b.FromImage)
		}
		out.RegistryUsername, out.RegistryPassword = login.AWSAccessKeyID, login.AWSSecretAccessKey
	default:
		return errdefs.Invalidf("fromImageRegistry type %.40q: must be registry, gcp or aws", login.Type)
	}
	return nil
}
