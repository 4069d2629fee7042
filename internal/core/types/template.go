package types

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"
)

// CheckpointKind selects what a checkpoint saves.
type CheckpointKind string

// The kinds of checkpoint.
const (
	// CheckpointMemory saves processes, memory and files.
	CheckpointMemory CheckpointKind = "memory"
	// CheckpointFiles saves only files. The sandbox reboots from them.
	CheckpointFiles CheckpointKind = "files"
)

// GuestSettings are the defaults for every process in a sandbox.
type GuestSettings struct {
	Env map[string]string `json:"env,omitempty"`
	// User defaults to "user", and WorkDir to that user's home directory.
	User    string `json:"user,omitempty"`
	WorkDir string `json:"work_dir,omitempty"`
	// OwnHome makes the commands of E2B's SDKs start in their own user's home if WorkDir is empty. Builds since 0.5 have it.
	OwnHome bool `json:"own_home,omitempty"`
	// Startup is set for a sandbox that runs its template's start command at each boot, and for the snapshots of such a sandbox.
	Startup *Startup `json:"startup,omitempty"`
}

// AccountVariables returns the names of the variables that describe the user of a process.
func AccountVariables() []string { return []string{"HOME", "USER", "LOGNAME"} }

// Startup has the start and ready commands of a template, either of which may be empty. It is immutable.
type Startup struct {
	Command string `json:"command,omitempty"`
	Ready   string `json:"ready,omitempty"`
	// Guest has the settings that the commands ran with in the build.
	Guest GuestSettings `json:"guest,omitzero"`
}

// ImageConfig is the part of an image's configuration that sandboxes do not use by default. A push preserves its commands and labels.
type ImageConfig struct {
	Entrypoint []string          `json:"entrypoint,omitempty"`
	Cmd        []string          `json:"cmd,omitempty"`
	Labels     map[string]string `json:"labels,omitempty"`
	// User is "root" if the image names none. It is empty in builds before 0.5, which recorded neither field.
	User    string `json:"user,omitempty"`
	WorkDir string `json:"work_dir,omitempty"`
}

// TemplateKind is the origin of a template.
type TemplateKind string

// The kinds of template.
const (
	// TemplateBuilt was built from an image or a recipe.
	TemplateBuilt TemplateKind = "template"
	// TemplateSnapshot was saved from a running sandbox.
	TemplateSnapshot TemplateKind = "snapshot"
)

// The states of a build.
const (
	// BuildWaiting means that the build is registered and accepts uploads, but its steps are not known yet.
	BuildWaiting  = "waiting"
	BuildBuilding = "building"
	BuildReady    = "ready"
	BuildFailed   = "failed"
)

// DefaultTag is the tag of a name without one.
const DefaultTag = "default"

// Template is the base of sandboxes. It has names, and tags that each point to a build.
type Template struct {
	ID   TemplateID   `json:"id"`
	Kind TemplateKind `json:"kind"`
	// Project owns the template.
	Project Project `json:"project"`
	// Names are the template's aliases, primary name first. A snapshot may have none.
	Names  []string `json:"names"`
	Public bool     `json:"public"`
	// PublicByID means that other projects find the public template only by its ID. A tenant's publication has it set, so that
	// the tenant cannot decide what a name starts in other projects.
	PublicByID bool `json:"public_by_id,omitempty"`
	// Tags maps each tag to a build.
	Tags Tags `json:"tags"`
	// TagHistory has the most recent assignments that later ones replaced, newest first.
	TagHistory []TagAssignment `json:"tag_history,omitempty"`
	// Builds are the tagged builds, those in progress and the most recent others, newest first.
	Builds []Build `json:"builds"`
	// Retired has the results of recent builds that were dropped from Builds, for the clients that still poll them. They cannot start.
	Retired []Build `json:"retired,omitempty"`
	// SourceSandbox is the sandbox that a snapshot was last saved from.
	SourceSandbox SandboxID `json:"source_sandbox,omitempty"`
	// Placement is the number of nodes that prefetch the template: 0 for none, -1 for all, nil for the cluster's default.
	Placement *int `json:"placement,omitempty"`
	// NodeSelector, NodeAffinity and Tolerations constrain the placement of its sandboxes. They have the syntax of a create request's
	// metadata, which overrides them.
	NodeSelector string `json:"node_selector,omitempty"`
	NodeAffinity string `json:"node_affinity,omitempty"`
	Tolerations  string `json:"tolerations,omitempty"`
	// IdleTimeout measures the timeouts of its sandboxes from their last activity.
	IdleTimeout bool `json:"idle_timeout,omitempty"`
	// CheckpointEvery is the default of KeyCheckpointEvery for its sandboxes.
	CheckpointEvery string `json:"checkpoint_every,omitempty"`
	// Egress are the outbound rules of its builds, and of its sandboxes that request none.
	Egress *EgressRules `json:"egress,omitempty"`
	// Engine is the default engine of its sandboxes. EngineSet distinguishes a choice of gVisor from no choice. See EngineName.
	Engine    Engine    `json:"engine,omitempty"`
	EngineSet bool      `json:"engine_set,omitempty"`
	CreatedAt time.Time `json:"created_at"`
	UpdatedAt time.Time `json:"updated_at"`
}

// Tags maps a template's lower-case tag names to builds.
type Tags map[string]Tag

// UnmarshalJSON also accepts old records with case-sensitive tags. If two tags differ only in case, the more recent one wins.
func (t *Tags) UnmarshalJSON(text []byte) error {
	var stored map[string]Tag
	if err := json.Unmarshal(text, &stored); err != nil {
		return fmt.Errorf("read tags: %w", err)
	}
	if stored == nil {
		*t = nil
		return nil
	}
	*t = make(Tags, len(stored))
	for name, tag := range stored {
		name = strings.ToLower(name)
		if other, ok := (*t)[name]; !ok || tag.At.After(other.At) {
			(*t)[name] = tag
		}
	}
	return nil
}

// Tag points to one build of a template.
type Tag struct {
	BuildID string    `json:"build_id"`
	At      time.Time `json:"at"`
}

// TagAssignment is an earlier target of a tag.
type TagAssignment struct {
	Tag
	Name string `json:"name"`
}

// Assignments returns the retained, ready builds that a tag points or has pointed to, newest first.
func (t *Template) Assignments(name string) []Tag {
	current, ok := t.Tags[name]
	if !ok {
		return nil
	}
	all := []Tag{current}
	for _, a := range t.TagHistory {
		if a.Name == name {
			all = append(all, a.Tag)
		}
	}
	return slices.DeleteFunc(all, func(tag Tag) bool {
		b, _ := t.Build(tag.BuildID)
		return b.State != BuildReady
	})
}

// Build is one version of a template.
type Build struct {
	// ID is a UUID. The build's checkpoint has the same ID.
	ID    string `json:"id"`
	State string `json:"state"`
	// Error is why the build failed. FailedStep is a step number starting at 1, "base" or "finalize".
	Error      string `json:"error,omitempty"`
	FailedStep string `json:"failed_step,omitempty"`
	// Tags are assigned to the build when it is ready.
	Tags []string `json:"tags,omitempty"`
	// Merged has the IDs of the identical builds that this one has replaced. TagRequests has the time of their last request for each tag.
	Merged      []string             `json:"merged,omitempty"`
	TagRequests map[string]time.Time `json:"tag_requests,omitempty"`
	// ImageDigest is the content address (sha256:...) of the root file system.
	ImageDigest string `json:"image_digest,omitempty"`
	ImageBytes  int64  `json:"image_bytes,omitempty"`
	// AddedBytes is the part of the image that its node did not have before. It is nil in builds before 0.5.
	AddedBytes *int64 `json:"added_bytes,omitempty"`
	// Parts has the sizes of the image's large layers and of its remainder, by abbreviated digest. A quota counts each part once.
	Parts map[string]int64 `json:"parts,omitempty"`
	// Origin is set if the image can be pulled again.
	Origin *Origin `json:"origin,omitempty"`
	// DefaultMode was the template's default image mode when the build started. It is empty in builds before 0.7.
	DefaultMode ImageMode `json:"default_mode,omitempty"`
	// RetryAt is set if a registry's rate limit has failed the build.
	RetryAt time.Time `json:"retry_at,omitzero"`
	// Checkpoint is empty if the build has only a root file system.
	Checkpoint      CheckpointKind `json:"checkpoint,omitempty"`
	CheckpointBytes int64          `json:"checkpoint_bytes,omitempty"`
	// MadeOn describes the host that created the checkpoint; nil if unknown.
	MadeOn *Compatibility `json:"made_on,omitempty"`
	// AgentLevel is the level of the node that added the guest agent. It is 0 in snapshots, and in builds before 0.6.
	AgentLevel Level `json:"agent_level,omitempty"`
	// OnlyFor is set if a dedicated node has produced the build or its base. No other project may use it.
	OnlyFor Dedication `json:"only_for,omitempty"`
	// Engine created the checkpoint, or ran the start command. No other engine can restore the checkpoint.
	Engine    Engine        `json:"engine,omitempty"`
	Resources Resources     `json:"resources"`
	Guest     GuestSettings `json:"guest,omitzero"`
	// MaxResources limits the size that a create or resize may request. A zero field sets no limit.
	MaxResources Resources `json:"max_resources,omitzero"`
	// Config is nil for builds of version 0.1, whose nodes stored it with the image.
	Config       *ImageConfig `json:"config,omitempty"`
	StartCommand string       `json:"start_command,omitempty"`
	ReadyCommand string       `json:"ready_command,omitempty"`
	// StartGuest overrides Guest for both commands if they are inherited from the base template.
	StartGuest *GuestSettings `json:"start_guest,omitempty"`
	// StartsOnBoot means that its sandboxes run both commands whenever they boot from files. It is false in builds before 0.7.
	StartsOnBoot bool `json:"starts_on_boot,omitempty"`
	// Sources are the candidate image sources. Source is the one that was used.
	Sources []string `json:"sources,omitempty"`
	Source  string   `json:"source,omitempty"`
	// Egress has the outbound rules of a snapshot's source. It is nil in snapshots before 0.7.
	Egress *EgressRules `json:"egress,omitempty"`
	// AddsTools marks a build that adds Node.js and compilers to the default template.
	AddsTools bool `json:"adds_tools,omitempty"`
	// Secure is set for a snapshot of a sandbox whose agent requires a token.
	Secure     bool      `json:"secure,omitempty"`
	CreatedAt  time.Time `json:"created_at"`
	FinishedAt time.Time `json:"finished_at,omitzero"`
}

// Origin describes how to pull the image of a build again. It is immutable.
type Origin struct {
	// Source is an image name with a digest. It is empty until the build is ready.
	Source string `json:"source,omitempty"`
	// By is the role of the build's caller.
	By KeyRole `json:"by,omitempty"`
	// Tools means that the build has installed missing tools.
	Tools bool `json:"tools,omitempty"`
}

// Build returns the build with the given ID, or the one into which that was merged.
func (t *Template) Build(id string) (Build, bool) { return findBuild(t.Builds, id) }

// Result is Build for a caller that only reports the build's state. It also finds retired builds.
func (t *Template) Result(id string) (Build, bool) {
	if b, ok := t.Build(id); ok {
		return b, true
	}
	return findBuild(t.Retired, id)
}

func findBuild(all []Build, id string) (Build, bool) {
	for i := range all {
		if all[i].ID == id || slices.Contains(all[i].Merged, id) {
			return all[i], true
		}
	}
	return Build{}, false
}

// Tagged returns the build that a tag points to.
func (t *Template) Tagged(tag string) (Build, bool) {
	at, ok := t.Tags[tag]
	if !ok {
		return Build{}, false
	}
	return t.Build(at.BuildID)
}

// Newest returns the most recently started build.
func (t *Template) Newest() (Build, bool) {
	if len(t.Builds) == 0 {
		return Build{}, false
	}
	return t.Builds[0], true
}
