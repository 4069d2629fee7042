package upgrade

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
)

// Loss is the effect of a downgrade on one object.
type Loss struct {
	Kind    string `json:"kind"`
	Project string `json:"project,omitempty"`
	Name    string `json:"name,omitempty"`
	Effect  string `json:"effect"`
}

var earlierRelease = regexp.MustCompile(`^v?0\.([1-5])(\.\d+)?$`)

// downgrade collects the losses of a downgrade to the release 0.minor.
type downgrade struct {
	api     *client.Client
	dataDir string
	minor   int
	losses  []Loss
	// rotated has the IDs of the sandboxes and VMs whose tokens were rotated.
	rotated map[string]bool
}

const rotatedPath = "/daemon/rotated-sandboxes"

// HandleRotated serves the set of sandboxes with rotated tokens to CheckDowngrade. Only root may reach mux.
func HandleRotated(mux *http.ServeMux, rotated func() map[string]bool) {
	mux.HandleFunc("GET "+rotatedPath, func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(rotated()) // the client has left
	})
}

const newerGVisorPath = "/daemon/newer-gvisor"

// newerGVisor has what depends on a later gVisor version than that of 0.1 to 0.3.
type newerGVisor struct {
	Sandboxes []Loss `json:"sandboxes"`
	Builds    []Loss `json:"builds"`
}

// HandleNewerGVisor serves newerGVisor to CheckDowngrade. Only root may reach mux.
func HandleNewerGVisor(mux *http.ServeMux, m *sandboxes.Manager) {
	mux.HandleFunc("GET "+newerGVisorPath, func(w http.ResponseWriter, r *http.Request) {
		boxes, builds, err := m.NewerThan(r.Context(), types.FirstGVisor)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		var out newerGVisor
		for i := range boxes {
			out.Sandboxes = append(out.Sandboxes, Loss{Kind: "sandbox", Project: boxes[i].Project.String(), Name: string(boxes[i].ID)})
		}
		for _, b := range builds {
			out.Builds = append(out.Builds, Loss{string(b.Kind), b.Project.String(), b.Name, "cannot start, because a newer gVisor saved it"})
		}
		_ = json.NewEncoder(w).Encode(out) // the client has left
	})
}

func (d *downgrade) checkGVisor(ctx context.Context) error {
	if d.minor >= 4 { // the same gVisor version
		return nil
	}
	var newer newerGVisor
	if err := local(d.dataDir, newerGVisorPath).call(ctx, http.MethodGet, nil, nil, &newer); err != nil && !errors.Is(err, errdefs.ErrUnsupported) {
		return err
	}
	for _, l := range newer.Sandboxes {
		if l.Effect = "cannot move to another node, because it uses a newer gVisor"; d.minor < 3 {
			l.Effect = "cannot resume, because it uses a newer gVisor"
		}
		d.losses = append(d.losses, l)
	}
	d.losses = append(d.losses, newer.Builds...)
	return nil
}

// add records a loss if the object uses a feature of the release 0.since.
func (d *downgrade) add(since int, uses bool, l Loss) {
	if uses && d.minor < since {
		d.losses = append(d.losses, l)
	}
}

// CheckDowngrade returns what the cluster of a server would lose under an earlier release. Errors: ErrInvalid for an unknown release.
func CheckDowngrade(ctx context.Context, cfg *config.Config, release string) ([]Loss, error) {
	m := earlierRelease.FindStringSubmatch(release)
	if m == nil {
		return nil, errdefs.Invalidf("release %.40q: must be 0.1, 0.2, 0.3, 0.4 or 0.5", release)
	}
	api := localAPI(cfg.DataDir)
	defer api.Close()
	d := &downgrade{api: api.WithProject(types.AllProjects), dataDir: cfg.DataDir, losses: []Loss{}}
	d.minor, _ = strconv.Atoi(m[1]) // one digit
	d.add(4, cfg.ChosenOverlay() != "", Loss{Kind: "setting", Name: "overlay-range", Effect: "returns to the default, unless you set it to " + cfg.OverlayRange})
	d.add(4, cfg.ApproveServers, Loss{Kind: "setting", Name: "approve-servers", Effect: "is unknown, so new servers need no approval"})
	d.add(4, cfg.RequireKVM, Loss{Kind: "setting", Name: "require-kvm", Effect: "is unknown, so VMs may be emulated"})
	d.add(4, cmp.Or(cfg.DefaultEngine, "gvisor") != "gvisor", Loss{Kind: "setting", Name: "default-engine", Effect: "is unknown, so new sandboxes run on gVisor"})
	if err := local(cfg.DataDir, rotatedPath).call(ctx, http.MethodGet, nil, nil, &d.rotated); err != nil && !errors.Is(err, errdefs.ErrUnsupported) {
		return nil, fmt.Errorf("check the downgrade: %w", err)
	}
	for _, check := range []func(context.Context) error{d.checkCluster, d.checkDedications, d.checkVMs, d.checkRules, d.checkVolumes, d.checkSandboxes, d.checkGVisor} {
		if err := check(ctx); err != nil {
			return nil, fmt.Errorf("check the downgrade: %w", err)
		}
	}
	return d.losses, nil
}

func (d *downgrade) checkCluster(ctx context.Context) error {
	st, statusErr := d.api.GetStatus(ctx)
	all, err := d.api.ListServers(ctx)
	d.add(3, len(all.Servers) > 1, Loss{Kind: "cluster", Effect: "does not start, because it has several servers"})
	d.add(3, !st.UpgradePending, Loss{Kind: "cluster", Effect: "cannot read its checkpoints, because the cluster writes a newer format; this rules out the downgrade"})
	d.add(5, st.ImageFormat >= types.ImageFormat, Loss{Kind: "cluster", Effect: "cannot fetch its newer images from other nodes or the bucket; rebuild their templates afterwards"})
	d.add(3, st.RestorePending, Loss{Kind: "cluster", Effect: "deletes the snapshots that are newer than the restored backup"})
	return errors.Join(statusErr, err)
}

func (d *downgrade) checkDedications(ctx context.Context) error {
	nodes, nodesErr := d.api.ListNodes(ctx)
	for _, n := range nodes {
		d.add(5, len(n.AllowedProjects) > 0, Loss{Kind: "node", Name: n.Name, Effect: "chooses its own projects, and can fetch other projects' data from its peers"})
	}
	tokens, err := d.api.ListJoinTokens(ctx)
	for _, t := range tokens {
		d.add(5, len(t.AllowedProjects) > 0 && t.State == "valid", Loss{Kind: "join token", Name: t.ID, Effect: "admits nodes for all projects; revoke it first"})
	}
	return errors.Join(nodesErr, err)
}

func restricts(l *client.EgressLists) bool { return l != nil && len(l.Allow)+len(l.Deny) > 0 }

func (d *downgrade) checkVMs(ctx context.Context) error {
	vms, err := d.api.ListVMs(ctx)
	for _, v := range vms {
		hardware := v.Firmware != string(types.FirmwareBIOS) || v.Devices != string(types.DevicesVirtio) || v.TPM || len(v.ISOs) > 0
		d.add(2, true, Loss{"VM", v.Project, v.Name, "cannot run"})
		d.add(3, restricts(v.Egress), Loss{"VM", v.Project, v.Name, "gets internet access"})
		d.add(3, hardware, Loss{"VM", v.Project, v.Name, "loses its hardware settings, and may not boot"})
		d.add(5, d.rotated[v.ID], Loss{"VM", v.Project, v.Name, "accepts its first tokens again"})
		d.add(3, v.Protected, Loss{"VM", v.Project, v.Name, "loses its protection against deletion"})
	}
	return err
}

func (d *downgrade) checkRules(ctx context.Context) error {
	projects, projectsErr := d.api.ListProjects(ctx)
	for _, p := range projects {
		d.add(2, p.Name != "default", Loss{"project", p.Name, p.Name, "becomes visible to the keys of the project default"})
		d.add(5, p.Services != nil, Loss{"project", p.Name, p.Name, "can no longer reach its private services"})
		d.add(5, p.RetainPaused+p.RetainSnapshots+p.RetainTemplates != "", Loss{"project", p.Name, p.Name, "records no uses for its retention periods; turn them off first"})
		d.add(4, p.Engine != "", Loss{"project", p.Name, p.Name, "loses its default engine"})
		d.add(3, p.EgressCeiling != nil, Loss{"project", p.Name, p.Name, "loses its ceiling, so its VMs, builds and new sandboxes get internet access"})
	}
	templates, templatesErr := d.api.ListTemplates(ctx)
	for _, t := range templates {
		d.add(4, t.Engine == string(types.EngineContainer), Loss{"template", t.Project, t.ID, "cannot start sandboxes until it has another engine and is rebuilt"})
		d.add(5, max(len(t.Builds), len(t.Tags)) > 256, Loss{"template", t.Project, t.ID, "has more than 256 builds or tags, and can lose its newer builds; remove tags first"})
		d.add(3, restricts(t.Egress), Loss{"template", t.Project, t.ID, "gives new sandboxes internet access"})
	}
	secrets, secretsErr := d.api.ListSecrets(ctx)
	for _, s := range secrets {
		d.add(4, s.Metadata[client.SecretRegistryKey] != "", Loss{"secret", s.Project, s.Name, "is a registry password, and becomes usable by sandboxes"})
	}
	workshops, err := d.api.ListWorkshops(ctx)
	for _, w := range workshops {
		d.add(3, restricts(w.Egress), Loss{"workshop", w.Project, w.Name, "gives participants internet access"})
	}
	return errors.Join(projectsErr, templatesErr, secretsErr, err)
}

func (d *downgrade) checkVolumes(ctx context.Context) error {
	volumes, err := d.api.ListVolumes(ctx)
	for _, v := range volumes {
		d.add(4, v.HostPath != "", Loss{"volume", v.Project, v.Name, "cannot be mounted or removed, because it is a host directory; its files remain"})
	}
	return err
}

func (d *downgrade) checkSandboxes(ctx context.Context) error {
	for s, err := range d.api.AllSandboxes(ctx, client.ListSandboxesOptions{States: []string{"running", "paused", "lost", "failed"}, Limit: 1000}) {
		if err != nil {
			return err
		}
		if types.SandboxState(s.State).Ended() {
			d.add(4, !s.RecoveryPointAt.IsZero(), Loss{"sandbox", s.Project, s.ID, "can no longer be recovered"})
			d.add(5, s.Cause == string(types.CauseNodeRemoved), Loss{"sandbox", s.Project, s.ID, "can be recovered although it may still run; recover or kill it first"})
			continue
		}
		interval, _ := types.ParseCheckpointInterval(s.Metadata[types.KeyCheckpointEvery]) // the server has validated it
		d.add(4, interval > 0, Loss{"sandbox", s.Project, s.ID, "gets no recovery points"})
		d.add(4, s.Engine == string(types.EngineContainer), Loss{"sandbox", s.Project, s.ID, "cannot run, because it is a container"})
		rules := &s.Egress
		d.add(4, d.rotated[s.ID], Loss{"sandbox", s.Project, s.ID, "accepts its first tokens again"})
		d.add(4, s.NetworkAddress != "" && s.State == "running", Loss{"sandbox", s.Project, s.ID, "may be unreachable until it is paused and resumed, because it is in a network"})
		d.add(2, len(s.Volumes) > 0, Loss{"sandbox", s.Project, s.ID, "loses its volumes"})
		partial := slices.ContainsFunc(s.Volumes, func(m client.VolumeMount) bool { return m.SubPath != "" })
		d.add(4, partial, Loss{"sandbox", s.Project, s.ID, "gets the whole volume in place of a subpath when it resumes or forks; kill it first"})
		d.add(3, len(rules.Allow)+len(rules.Deny)+len(rules.InjectHosts) > 0 || rules.Proxied, Loss{"sandbox", s.Project, s.ID, "loses its outbound rules, and all internet access"})
	}
	return nil
}
