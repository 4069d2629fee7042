package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	envdprocess "github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
	"github.com/cloister-dev/cloister/internal/server/cluster"
	"github.com/cloister-dev/cloister/internal/server/iam/users"
	"github.com/cloister-dev/cloister/internal/server/sandboxes"
	"github.com/cloister-dev/cloister/internal/server/store"
	"github.com/cloister-dev/cloister/internal/server/templates"
)

// bootstrap runs the startup steps that follow the opening of the listeners.
type bootstrap struct {
	*roles
	// server is the control plane to prepare. It is nil on a member, and on one of several servers outside a term.
	server *serverRole
}

// run prepares a started daemon and reports that it is ready. If the server and the node share the process, it first runs a command in a
// test sandbox.
func (d bootstrap) run(ctx context.Context) error {
	if d.group != nil {
		return d.bootstrapGroup(ctx)
	}
	if d.server == nil {
		return d.bootstrapMember(ctx)
	}
	key, err := d.ensureAdminKey(ctx)
	if err != nil {
		return err
	}
	ready := Ready{APIURL: d.cfg.PublicAPIURL, ProxyURL: d.cfg.PublicProxyURL, BrowserURL: d.cfg.BrowserURL(), KeyFile: d.path("admin.key"), AdminKey: key}
	if d.node == nil {
		d.reportReady(ctx, &ready)
		return d.maintainTemplate(ctx)
	}
	if err := d.grantGPUs(ctx); err != nil {
		return err
	}
	if err := d.ensureTemplate(ctx, d.server.Templates); err != nil {
		return d.startWithoutTemplate(ctx, &ready, err)
	}
	if !d.cfg.TrySandbox {
		ready.Untried = true
		d.reportReady(ctx, &ready)
		return nil
	}
	d.notify(Event{Step: "testing a sandbox", Fraction: 1})
	if err = d.testSandbox(ctx, &ready); errors.Is(err, cluster.ErrTemplateMissing) { // the node has just found the image damaged
		if err := d.ensureTemplate(ctx, d.server.Templates); err != nil {
			return d.startWithoutTemplate(ctx, &ready, err)
		}
		err = d.testSandbox(ctx, &ready)
	}
	if err != nil {
		if !d.isShared(ctx) {
			return d.node.host.explain(ctx, err)
		}
		ready.TrialFailed = err.Error()
		d.log.ErrorContext(ctx, "test sandbox failed on this host; the server continues to serve the other nodes", slog.Any("err", err))
	}
	d.reportReady(ctx, &ready)
	return nil
}

// isShared reports whether other hosts have joined this server. They need it even if its own node is broken.
func (d bootstrap) isShared(ctx context.Context) bool {
	all, err := d.server.store.Members(ctx)
	return ctx.Err() == nil && (err != nil || len(all) > 0)
}

// startWithoutTemplate reports the server ready although the default template could not be built: other templates remain usable, and another
// node may have this one. It then retries the build.
func (d bootstrap) startWithoutTemplate(ctx context.Context, ready *Ready, why error) error {
	if ctx.Err() != nil || errors.Is(why, errdefs.ErrInvalid) {
		return why
	}
	d.logTemplateMissing(ctx, why)
	ready.NoTemplate, ready.Unusable = why.Error(), d.cfg.TrySandbox && d.lacksTemplates(ctx)
	d.reportReady(ctx, ready)
	if !sleepUntil(ctx, time.Now().Add(templateRetryDelay)) {
		return ctx.Err()
	}
	return d.prepareTemplate(ctx)
}

// lacksTemplates reports whether no project has a template or a snapshot with a finished build.
func (d bootstrap) lacksTemplates(ctx context.Context) bool {
	all, err := d.server.Templates.OwnTemplates(types.InCluster(ctx))
	return err == nil && !slices.ContainsFunc(all, func(t types.Template) bool {
		return slices.ContainsFunc(t.Builds, func(b types.Build) bool { return b.State == types.BuildReady })
	})
}

func (d bootstrap) logTemplateMissing(ctx context.Context, why error) {
	d.log.ErrorContext(ctx, "default template is missing; retrying", slog.String("template", d.cfg.DefaultTemplate),
		slog.Duration("in", templateRetryDelay), slog.Any("err", why))
}

func (d bootstrap) reportReady(ctx context.Context, r *Ready) {
	d.ready.Store(true)
	defer func() {
		if !d.Predecessor.Waits() {
			d.listeners.handover.Own()
		}
	}()
	if d.server != nil {
		d.inviteFirstUser(ctx, r)
	}
	if d.addsTools.Load() {
		r.AddingToolsTo = d.cfg.DefaultTemplate
	}
	if d.node != nil {
		r.Problems = d.node.host.check(ctx)
		if detail, remedy := d.unwatched(ctx); detail != "" {
			r.RebootWarning = detail + ": " + remedy
		}
	}
	r.Took = time.Since(d.startedAt)
	d.notify(Event{Ready: r})
}

// inviteFirstUser adds the first user's sign-up link to r on a new server. A failure does not stop the start, because root can also create
// users.
func (d bootstrap) inviteFirstUser(ctx context.Context, r *Ready) {
	open, made, err := d.server.Users.InviteFirst(ctx)
	if err != nil {
		d.log.WarnContext(ctx, "cannot create the first user; run `cloister user create NAME --role admin`", slog.Any("err", err))
	}
	if made {
		r.FirstUserLink = open.Link(d.cfg.BrowserURL(), users.FirstUser)
	}
}

// serverWaitTimeout is how long a member waits for the server before it reports ready anyway.
const serverWaitTimeout = 5 * time.Second

// bootstrapMember waits until the node has reported to the server, or the proxy has the routing table. If the server is unreachable, both
// continue with their local state.
func (d bootstrap) bootstrapMember(ctx context.Context) error {
	d.notify(Event{Step: "connecting to the server", Fraction: 0.5})
	wait, cancel := context.WithTimeout(ctx, serverWaitTimeout)
	defer cancel()
	if d.node != nil {
		_ = d.node.uplink.wait(wait) // continue without the server
	} else {
		d.proxy.wait(wait)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	st := d.ownStatus()
	d.reportReady(ctx, &Ready{ProxyURL: st.ProxyURL, Member: st.Member})
	return nil
}

// leaderWaitTimeout is how long one of several servers waits for a leader before it reports ready anyway.
const leaderWaitTimeout = 10 * time.Second

// bootstrapGroup waits until a leader has accepted this host's node and proxy. Without a leader, both continue with their local state.
func (d bootstrap) bootstrapGroup(ctx context.Context) error {
	d.notify(Event{Step: "connecting to the other servers", Fraction: 0.5})
	wait, cancel := context.WithTimeout(ctx, leaderWaitTimeout)
	defer cancel()
	for d.group.elector.Leaderless() > 0 && sleepUntil(wait, time.Now().Add(tablePollInterval)) {
	}
	if d.node != nil {
		_ = d.node.uplink.wait(wait) // continue without a leader
	}
	if d.proxy != nil {
		d.proxy.wait(wait)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	d.reportReady(ctx, &Ready{
		APIURL: d.cfg.PublicAPIURL, ProxyURL: d.cfg.PublicProxyURL, BrowserURL: d.cfg.BrowserURL(), KeyFile: d.path("admin.key"), Untried: true,
		Servers: len(d.group.peer.Local.RaftMembers()), NoLeader: d.group.elector.Leaderless() > 0,
	})
	return nil
}

// firstNodePollInterval is how often a server without a node checks for its first node. templateRetryDelay is the delay after a failed build.
const (
	firstNodePollInterval = time.Second
	templateRetryDelay    = time.Minute
)

// maintainTemplate builds the default template. It rebuilds it for a new node if the last copy was on a node that has left.
func (d bootstrap) maintainTemplate(ctx context.Context) error {
	seen := make(map[string]bool)
	err := d.prepareTemplate(ctx)
	for err == nil && sleepUntil(ctx, time.Now().Add(firstNodePollInterval)) {
		nodes := d.server.Cluster.Nodes.List(time.Now())
		if slices.ContainsFunc(nodes, func(n cluster.Node) bool { return n.State == types.NodeSuspect || n.State == types.NodeDown }) {
			continue // that node may return with a copy
		}
		known := len(seen)
		for i := range nodes {
			seen[string(nodes[i].ID)+nodes[i].Projects.String()] = true // a node that is no longer dedicated counts as new
		}
		if _, _, deleted := d.server.Templates.ResolveBuild(ctx, d.cfg.DefaultTemplate); len(seen) > known && deleted == nil {
			err = d.prepareTemplate(ctx)
		}
	}
	return ctx.Err()
}

// prepareTemplate builds the default template as soon as a node is ready.
func (d bootstrap) prepareTemplate(ctx context.Context) error {
	for sleepUntil(ctx, time.Now().Add(firstNodePollInterval)) {
		st, err := d.server.Sandboxes.Status(ctx)
		if err != nil || st.Nodes[types.NodeReady] == 0 {
			continue
		}
		if err = d.ensureTemplate(ctx, d.server.Templates); err == nil {
			return nil
		}
		if ctx.Err() != nil {
			break
		}
		d.logTemplateMissing(ctx, err)
		sleepUntil(ctx, time.Now().Add(templateRetryDelay))
	}
	return ctx.Err()
}

// ensureAdminKey creates the admin key on the first start. It returns the key only on that start.
func (d bootstrap) ensureAdminKey(ctx context.Context) (string, error) {
	kept, err := d.server.store.Keys(ctx)
	if err != nil {
		return "", fmt.Errorf("read keys: %w", err)
	}
	if len(kept) > 0 {
		if _, err := os.Stat(d.path("admin.key")); err != nil {
			d.log.WarnContext(ctx, "cannot read the admin key file; if the key is lost, create another with `cloister key create`", slog.Any("err", err))
		}
		return "", nil
	}
	made, err := auth.NewKey()
	if err != nil {
		return "", fmt.Errorf("generate admin key: %w", err)
	}
	// Write the file first: a stored key that cannot be read anywhere would lock the operator out.
	if err := durable.Write(d.path("admin.key"), []byte(made.Secret+"\n"), 0o600); err != nil {
		return "", fmt.Errorf("write admin key: %w", err)
	}
	_, first, err := d.server.store.CreateFirstKey(ctx, store.Key{Name: "admin", Hash: made.Hash, Hint: made.Hint, Admin: true, Role: types.KeyAdmin})
	if err != nil || !first {
		return "", err
	}
	return made.Secret, nil
}

// ensureTemplate waits until the default template is usable, and builds it if necessary.
func (rs *roles) ensureTemplate(ctx context.Context, manager *templates.Manager) error {
	// A directory is a tree that the operator has prepared.
	bare := !slices.ContainsFunc(rs.cfg.BaseSources, func(source string) bool { return !strings.HasPrefix(source, "dir:") })
	spec := templates.BuildSpec{
		Name: rs.cfg.DefaultTemplate, Resources: defaultResources(rs.cfg),
		Recipe: templates.Recipe{
			Bare: bare, Sources: rs.cfg.BaseSources, By: types.KeyRoot, RegistryUsername: rs.cfg.RegistryUsername, RegistryPassword: rs.cfg.RegistryPassword,
		},
	}
	_, build, err := manager.EnsureTemplate(ctx, spec)
	if err != nil {
		return fmt.Errorf("prepare template %s: %w", spec.Name, err)
	}
	if build.State == types.BuildReady {
		rs.resumeBaseTools(ctx, manager)
		return nil
	}
	for offset := int32(0); ; {
		b, err := manager.GetBuild(ctx, templates.BuildQuery{ID: build.ID, Offset: offset, Wait: 10 * time.Second})
		if err != nil {
			return fmt.Errorf("follow the build of template %s: %w", spec.Name, err)
		}
		rs.notify(Event{Step: b.Step, Fraction: b.Progress})
		for _, e := range b.Entries {
			rs.notify(Event{Message: e.Message})
		}
		offset += int32(len(b.Entries)) //nolint:gosec // a bounded page
		switch b.State {
		case types.BuildReady:
			if rs.cfg.BaseTools && strings.HasPrefix(b.Result.Source, "debian:") {
				rs.addBaseTools(ctx, manager)
			}
			return nil
		case types.BuildFailed:
			return fmt.Errorf("build template %s: %s", spec.Name, b.Error)
		}
	}
}

// addBaseTools starts a second build of the default template. Sandboxes use the first until it is ready.
func (rs *roles) addBaseTools(ctx context.Context, manager *templates.Manager) {
	_, _, err := manager.AddTools(ctx, rs.cfg.DefaultTemplate, templates.InstallSpec{})
	rs.reportBaseTools(ctx, err == nil, err)
}

// resumeBaseTools repeats that build if it has not succeeded. A new user often restarts the daemon while it runs.
func (rs *roles) resumeBaseTools(ctx context.Context, manager *templates.Manager) {
	if rs.cfg.BaseTools {
		building, err := manager.ResumeTools(ctx, rs.cfg.DefaultTemplate)
		rs.reportBaseTools(ctx, building, err)
	}
}

func (rs *roles) reportBaseTools(ctx context.Context, building bool, err error) {
	rs.addsTools.Store(building)
	if err != nil {
		rs.log.WarnContext(ctx, "cannot add Node.js and compilers to the default template; run `cloister template install base`", slog.Any("err", err))
	}
}

// smokeTimeout is the time limit of the test sandbox.
const smokeTimeout = time.Minute

// testSandboxRequest pins the test sandbox to this host's node. A sandbox on another node would not test this host, and cannot be dialed from
// here.
func testSandboxRequest(template string, node types.NodeID) sandboxes.CreateRequest {
	return sandboxes.CreateRequest{
		Template: template, Timeout: smokeTimeout, Secure: true, AllowInternet: true,
		Metadata: map[string]string{"cloister": "smoke-test", types.KeyCreateWait: types.IntervalOff, cluster.KeyNodeSelector: types.LabelPrefix + "node=" + string(node)},
	}
}

// testSandbox creates a sandbox, runs a command in it over the connection path that the proxy uses, and kills it. Lack of capacity is not an
// error.
func (d bootstrap) testSandbox(ctx context.Context, ready *Ready) error {
	ctx, cancel := context.WithTimeout(ctx, smokeTimeout)
	defer cancel()
	s, err := d.server.Sandboxes.Create(ctx, testSandboxRequest(d.cfg.DefaultTemplate, d.node.agent.NodeID()))
	short := d.node.journal.Totals().Capacity.DiskBytes < defaultResources(d.cfg).DiskBytes
	if err != nil && (short || errors.Is(err, errdefs.ErrExhausted)) {
		ready.NoRoom = err.Error()
		if short {
			ready.NoRoom += fmt.Sprintf("; the disk of %s is full or nearly full: free some space, or lower reserved-disk (now %s)", d.cfg.DataDir, d.cfg.ReservedDisk.String())
		}
		d.log.WarnContext(ctx, "test sandbox skipped: not enough capacity", slog.String("why", ready.NoRoom))
		return nil
	}
	if err != nil {
		return fmt.Errorf("create test sandbox: %w", err)
	}
	defer func() {
		killCtx, stop := context.WithTimeout(context.WithoutCancel(ctx), smokeTimeout)
		defer stop()
		_ = d.server.Sandboxes.Kill(killCtx, s.ID) // otherwise it expires
	}()
	ready.Sandbox, ready.Command = string(s.ID), "uname -s"
	if ready.Output, err = d.runIn(ctx, s, ready.Command); err != nil {
		return fmt.Errorf("run `%s` in sandbox %s: %w", ready.Command, s.ID, err)
	}
	return nil
}

// runIn runs a shell command in a sandbox and returns its standard output.
func (d bootstrap) runIn(ctx context.Context, s types.Sandbox, command string) (string, error) {
	transport := &http.Transport{DialContext: guestDialer(d.node.agent, s.ID)}
	defer transport.CloseIdleConnections()
	token := d.server.Routing.AgentToken(s)
	client := processconnect.NewProcessClient(&http.Client{Transport: withToken{transport, token}}, "http://guest")
	stdin := false
	stream, err := client.Start(ctx, &envdprocess.StartRequest{Process: &envdprocess.ProcessConfig{Cmd: "/bin/sh", Args: []string{"-c", command}}, Stdin: &stdin})
	if err != nil {
		return "", err
	}
	defer func() { _ = stream.Close() }()
	return collect(stream)
}

func collect(stream *connect.ServerStreamForClient[envdprocess.StartResponse]) (string, error) {
	var out strings.Builder
	for stream.Receive() {
		e := stream.Msg().GetEvent()
		out.Write(e.GetData().GetStdout())
		if end := e.GetEnd(); end != nil {
			if end.GetExitCode() != 0 {
				return "", fmt.Errorf("exit code %d", end.GetExitCode())
			}
			return strings.TrimSpace(out.String()), nil
		}
	}
	return "", errors.Join(errors.New("the stream closed before the command exited"), stream.Err())
}
