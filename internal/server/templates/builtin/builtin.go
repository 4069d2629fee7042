// Package builtin has the recipes of the templates that E2B's SDKs expect, and of those for Docker and systemd. They need only Debian's packages. The package has no state.
package builtin

import (
	_ "embed"
	"maps"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/image/recipe"
)

// Prefix starts the name under which a built-in template is stored, so that it never collides with a user's template.
const Prefix = "builtin/"

// Source is the Debian release of new templates, and OldSource is that of earlier versions.
const (
	Source    = "debian:trixie"
	OldSource = "debian:bookworm"
)

var (
	//go:embed scripts/interpreter.sh
	interpreterSetup string
	//go:embed scripts/desktop.sh
	desktopSetup string
	//go:embed scripts/mcp-gateway.sh
	gatewaySetup string
)

// Template is the recipe of a built-in template.
type Template struct {
	Name, Description string
	// Minutes is the usual duration of its build.
	Minutes      int
	MemoryBytes  int64
	Start, Ready string

	packages string
	options  map[string]string // their packages
	setup    string
	services string // a value of recipe.ServicesVariable
}

// All returns the built-in templates.
func All() []Template {
	return []Template{
		{
			Name: "code-interpreter-v1", Description: "Python, JavaScript, TypeScript and bash for runCode", Minutes: 10, MemoryBytes: 2 << 30,
			packages: "python3-ipykernel python3-pandas python3-matplotlib python3-pil python3-scipy python3-sklearn python3-seaborn " +
				"python3-openpyxl python3-requests python3-bs4 python3-tabulate python3-jinja2 fonts-wqy-microhei libopenblas0-pthread esbuild " +
				"python3-aiohttp python3-docx python3-imageio python3-nltk python3-opencv python3-orjson python3-plotly python3-pytest " +
				"python3-skimage python3-soundfile python3-sympy python3-xarray python3-xlrd",
			options: map[string]string{"r": "r-cran-irkernel", "java": "default-jdk-headless"},
			setup:   interpreterSetup,
			Start:   "sudo /root/.jupyter/start-up.sh", Ready: "! pgrep -x start-up.sh >/dev/null && curl -sf http://127.0.0.1:49999/health",
		},
		{
			Name: "desktop", Description: "XFCE with Chromium and a VNC stream", Minutes: 5, MemoryBytes: 2 << 30,
			packages: "xvfb x11-utils x11-xserver-utils xfce4 xfce4-terminal mousepad dbus-x11 xdotool scrot x11vnc websockify " +
				"net-tools xdg-utils libgtk-3-bin fonts-dejavu-core fonts-noto-core fonts-noto-color-emoji fonts-wqy-microhei chromium",
			setup: desktopSetup,
		},
		{Name: "mcp-gateway", Description: "MCP servers from git repositories, for the mcp option", Minutes: 3, MemoryBytes: 1 << 30, setup: gatewaySetup},
		{
			Name: "docker", Description: "Docker with Compose and BuildKit, already running", Minutes: 4, MemoryBytes: 2 << 30,
			packages: "docker.io docker-cli docker-compose docker-buildx iptables", setup: "usermod -aG docker user", services: recipe.ServicesOn,
		},
		{Name: "systemd", Description: "systemd as PID 1, already booted", Minutes: 3, MemoryBytes: 1 << 30, services: recipe.ServicesSystemd},
	}
}

// Find returns a built-in template by its name, with or without Prefix.
func Find(name string) (Template, bool) {
	for _, t := range All() {
		if t.Name == strings.TrimPrefix(name, Prefix) {
			return t, true
		}
	}
	return Template{}, false
}

// Sources returns the sources of the image below all recipes. It is not the default template, which can be any image.
func Sources() []string { return []string{Source, "docker://" + Source} }

// Tools returns the step that adds what E2B's base has and a Debian bootstrap lacks. All recipes start with it, and share its cached result.
// It also completes a default template that was built without network access, or by an earlier version.
func Tools() recipe.Step {
	return install("nodejs npm gcc g++ libc6-dev make procps python3-pip sudo ca-certificates git curl iproute2 jq less iputils-ping socat openssh-client fuse3")
}

// Options returns the optional parts of the template.
func (t *Template) Options() []string {
	return append([]string{}, slices.Sorted(maps.Keys(t.options))...)
}

// Steps returns the build steps. Errors: ErrInvalid for an unknown option.
func (t *Template) Steps(options []string) ([]recipe.Step, error) {
	steps := []recipe.Step{Tools()}
	if t.packages != "" {
		steps = append(steps, install(t.packages))
	}
	for _, option := range slices.Compact(slices.Sorted(slices.Values(options))) {
		packages, ok := t.options[option]
		if !ok {
			return nil, errdefs.Invalidf("template %s has no option %.40q: its options are %q", t.Name, option, t.Options())
		}
		steps = append(steps, install(packages))
	}
	if t.setup != "" {
		steps = append(steps, asRoot(t.setup))
	}
	if t.services != "" {
		steps = append(steps, recipe.Step{Type: recipe.Env, Args: []string{recipe.ServicesVariable, t.services}})
	}
	return steps, nil
}

func asRoot(script string) recipe.Step {
	return recipe.Step{Type: recipe.Run, Args: []string{script, "root"}}
}

func install(packages string) recipe.Step {
	return asRoot("apt-get update -qq -o Acquire::Languages=none && DEBIAN_FRONTEND=noninteractive " +
		"apt-get install -qq --no-install-recommends -o Acquire::Retries=3 -o Dpkg::Options::=--force-unsafe-io " + packages + " && apt-get clean")
}
