package templates

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/image/imagename"
	"github.com/cloister-dev/cloister/internal/image/recipe"
	"github.com/cloister-dev/cloister/internal/lib/retry"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/scheduler"
)

const (
	// buildSample is how many nodes are compared for a build. estimateTimeout is how long they have to respond.
	buildSample     = 64
	estimateTimeout = 3 * time.Second
	// maxEvicting is how many of a node's pulls may evict images at a time, and maxPullBytes how much each of them.
	maxEvicting  = 4
	maxPullBytes = 64 << 30
)

// isPlain reports whether a build only imports an image.
func isPlain(msg *agentv1.BuildRequest) bool {
	return len(msg.GetSources()) > 0 && len(msg.GetSteps()) == 0 && msg.GetStartCommand()+msg.GetReadyCommand() == ""
}

// featuresOf returns what a build needs from its node.
func featuresOf(msg *agentv1.BuildRequest) (needs *types.Compatibility) {
	if recipe.StartsOnlyDocker(msg.GetBaseGuest().GetEnv()) {
		needs = needs.Needing(types.FeatureDockerService)
	}
	for _, s := range msg.GetSteps() {
		if recipe.StartsOnlyDocker(recipe.Step{Type: s.GetType(), Args: s.GetArgs()}.Variables()) {
			needs = needs.Needing(types.FeatureDockerService)
		}
		if (recipe.Step{Type: s.GetType(), Args: s.GetArgs()}).HasNewModifiers() {
			needs = needs.Needing(types.FeatureModifiers)
		}
		if msg.GetSdk() && msg.GetBuildEnv() == types.BuildEnvNonSecret && (recipe.Step{Type: s.GetType(), Args: s.GetArgs()}).SetsLogin() {
			needs = needs.Needing(types.FeatureBuildLogins)
		}
	}
	return needs
}

// candidates returns the nodes that can run a build, in the scheduler's order.
func (bd *builder) candidates(msg *agentv1.BuildRequest, evenIfFull bool) ([]scheduler.Verdict, error) {
	engine := types.Engine(msg.GetEngine())
	ask := scheduler.Request{Project: types.ParseProject(msg.GetCache()), Image: msg.GetBaseImageDigest(), Engine: engine.NodeCapability()}
	ask.AnyProject = msg.GetShared() && bd.cluster.Nodes.AllDedicated() // the build's OnlyFor then limits its use
	ask.Sample, ask.IgnoreDiskPressure = buildSample, evenIfFull
	ask.MadeOn = featuresOf(msg)
	decision := bd.cluster.Nodes.Place(ask, time.Now())
	if len(decision.Candidates) == 0 && !engine.RunsBuildSteps() && msg.GetStartCommand() == "" && msg.GetReadyCommand() == "" { // only these need the engine
		ask.Engine = ""
		decision = bd.cluster.Nodes.Place(ask, time.Now())
	}
	if len(decision.Candidates) == 0 {
		return nil, errdefs.Unavailablef("no node can build: %s", decision.Explain(cluster.MaxExplained))
	}
	fits := decision.Verdicts[:len(decision.Candidates)]
	if bd.metered.index.isSharedID(types.TemplateID(msg.GetTemplateId())) {
		fits = bd.preferTrusted(fits)
	}
	if msg.GetShared() && len(bd.cluster.Nodes.RecordOf(fits[0].Node).Reach()) > 0 && bd.cluster.Nodes.HasTrusted() {
		return nil, errdefs.Unavailablef("no node can build: only dedicated nodes are available, and the template is for all projects")
	}
	if mayInstallDocker(msg) {
		fits = bd.preferFeature(fits, types.FeatureDockerService)
	}
	healthy := fits[0].Problem == ""
	return slices.DeleteFunc(fits, func(v scheduler.Verdict) bool { return healthy && v.Problem != "" }), nil
}

// mayInstallDocker reports whether a step of a build in Docker's mode mentions Docker. Only the node finds out what the step does.
func mayInstallDocker(msg *agentv1.BuildRequest) bool {
	return msg.GetImageMode() != "" && slices.ContainsFunc(msg.GetSteps(), func(s *agentv1.BuildStep) bool {
		return s.GetType() != recipe.Env && strings.Contains(strings.Join(s.GetArgs(), " "), "docker")
	})
}

// preferFeature returns the nodes that have a feature, or all if none has it.
func (bd *builder) preferFeature(fits []scheduler.Verdict, f types.Feature) []scheduler.Verdict {
	current := slices.DeleteFunc(slices.Clone(fits), func(v scheduler.Verdict) bool { return !bd.cluster.Nodes.RecordOf(v.Node).Level.Has(f) })
	if len(current) == 0 {
		return fits
	}
	return current
}

// nodeFor chooses a node for a task that is too short to count as a build.
func (bd *builder) nodeFor(msg *agentv1.BuildRequest) (types.NodeID, error) {
	fits, err := bd.candidates(msg, false)
	if err != nil {
		return "", err
	}
	return bd.preferTrusted(fits)[0].Node, nil // another node may build on the result
}

// resolveSource has a node look up the only source of a build in its registry.
func (bd *builder) resolveSource(ctx context.Context, msg *agentv1.BuildRequest, withLayers bool) (*agentv1.ResolveImageResponse, error) {
	fits, err := bd.candidates(msg, true)
	if err != nil {
		return nil, err
	}
	fits = bd.preferTrusted(fits) // another node may build from the result
	agent, err := bd.cluster.Agent(fits[0].Node)
	if err != nil {
		return nil, err
	}
	resp, err := agent.ResolveImage(ctx, &agentv1.ResolveImageRequest{
		Source: msg.GetSources()[0], AskedBy: msg.GetAskedBy(), Cache: msg.GetCache(), WithLayers: withLayers,
		RegistryUsername: msg.GetRegistryUsername(), RegistryPassword: msg.GetRegistryPassword(),
	})
	return resp, wire.FromNode(fits[0].Node, err)
}

// inspect looks up the layers of a build from one registry, and reports whether they are known. The build itself reports any error.
func (bd *builder) inspect(ctx context.Context, t *task) bool {
	if t.inspected || len(t.message.GetSources()) != 1 || !isRegistrySource(t.message.GetSources()[0]) {
		return len(t.layers) > 0
	}
	ctx, cancel := context.WithTimeout(ctx, bd.cluster.Limits.CallDeadline)
	defer cancel()
	resp, _ := bd.resolveSource(ctx, t.message, true)
	t.inspected, t.layers, t.message.Manifests = true, resp.GetLayers(), resp.GetManifests()
	return len(t.layers) > 0
}

func isRegistrySource(source string) bool {
	kind, _, _ := strings.Cut(source, ":")
	return !slices.Contains([]string{"oci", "docker-archive", "dir", "debian"}, kind) && strings.TrimPrefix(source, imagename.Prefix) != "scratch"
}

// assignment is what a build costs on a node.
type assignment struct {
	node types.NodeID
	cpus float64
	// missing is the fraction of the base image that the node would have to download.
	missing   float64
	diskBytes int64
	// plain means that the build ends soon after its pull. order is its position among all assignments.
	plain bool
	order int
}

// place assigns a build to a node.
func (bd *builder) place(ctx context.Context, t *task) (types.NodeID, error) {
	pulls := bd.inspect(ctx, t)
	fits, err := bd.candidates(t.message, false)
	if err != nil && pulls { // an eviction may help
		fits, err = bd.candidates(t.message, true)
	}
	if err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, estimateTimeout)
	defer cancel()
	var asked sync.WaitGroup
	options := make([]assignment, len(fits))
	for i := range fits {
		node := fits[i].Node
		options[i] = assignment{node: node, cpus: max(1, float64(bd.cluster.Nodes.RecordOf(node).Machine.MilliCPU)/1000), plain: isPlain(t.message)}
		if pulls || bd.cluster.Images.Lacks(node, t.message.GetBaseImageDigest()) {
			options[i].missing = 1
		}
		if pulls {
			asked.Go(func() { bd.estimate(ctx, t, &options[i]) })
		}
	}
	asked.Wait()
	return bd.Builds.assign(t.build, options), nil
}

// estimate asks a node which layers it lacks. Without a response, it is assumed to lack all.
func (bd *builder) estimate(ctx context.Context, t *task, a *assignment) {
	agent, err := bd.cluster.Agent(a.node)
	if err != nil {
		return
	}
	var total int64
	for _, l := range t.layers {
		total += l.GetBytes()
	}
	if resp, err := agent.EstimatePull(ctx, &agentv1.EstimatePullRequest{Source: t.message.GetSources()[0], Layers: t.layers, Cache: t.message.GetCache()}); err == nil {
		a.missing, a.diskBytes = float64(resp.GetDownloadBytes())/float64(max(1, total)), min(resp.GetDiskBytes(), maxPullBytes)
	}
}

// assign picks the cheapest option. Downloading the whole base costs as much as one pending build for each of a node's CPUs.
func (b *Builds) assign(id string, options []assignment) types.NodeID {
	b.mu.Lock()
	defer b.mu.Unlock()
	own, pending := b.trackedOf(id), map[types.NodeID]float64{}
	for _, t := range b.known {
		if t.active && t != own && t.pull == own.pull {
			pending[t.assigned.node]++
		}
	}
	cost := func(a assignment) float64 { return a.missing + pending[a.node]/a.cpus }
	own.assigned = slices.MinFunc(options, func(x, y assignment) int { return cmp.Compare(cost(x), cost(y)) })
	b.placed++
	own.assigned.order = b.placed
	return own.assigned.node
}

// pullsAhead returns the number of earlier pulls on a build's node, and the disk space that they need.
func (b *Builds) pullsAhead(own assignment) (count int, bytes int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, t := range b.known {
		if a := t.assigned; t.active && a.node == own.node && a.order < own.order && a.plain && a.diskBytes > 0 {
			count, bytes = count+1, bytes+a.diskBytes
		}
	}
	return count, bytes
}

// awaitRoom has a node evict images for a build's pull. If that is not enough, it waits for the earlier pulls, and then lets the build try.
func (bd *builder) awaitRoom(ctx context.Context, node types.NodeID, id string, p types.Project) error {
	own := bd.Builds.get(id).assigned
	for told := false; own.diskBytes > 0; told = true {
		ahead, bytes := bd.Builds.pullsAhead(own)
		fits, err := bd.MakeRoom(ctx, node, bytes+own.diskBytes, ahead < maxEvicting)
		switch {
		case ahead == 0 && errors.Is(err, errdefs.ErrExhausted) && !bd.cluster.Nodes.AdmitsToReserve(node, p):
			return err
		case fits || ahead == 0:
			return nil
		case !told:
			bd.Builds.log(id, "queued", logEntry("info", "waiting: the node needs its free disk space for earlier pulls"))
		}
		if !retry.Wait(ctx, retryAfter) {
			return ctx.Err()
		}
	}
	return nil
}
