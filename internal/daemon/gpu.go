package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"strconv"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/daemon/preflight"
	"github.com/cloister-dev/cloister/internal/engine/gvisor"
	"github.com/cloister-dev/cloister/internal/engine/nvidia"
	"github.com/cloister-dev/cloister/internal/lib/durable"
	"github.com/cloister-dev/cloister/internal/server/projects"
)

const gpuRemedy = "correct that and run `cloister reload`, or remove the setting gpus"

// gpuOffer is what a node offers of the GPUs in its settings.
type gpuOffer struct {
	host      *nvidia.Host
	addresses []string
	// missing has the reasons for types.MissingGPU and types.MissingGVisorGPU.
	missing map[string]string
}

// listedGPUs returns the driver, and the GPUs that the settings list.
func listedGPUs(ctx context.Context, cfg *config.Config) (*nvidia.Driver, []nvidia.GPU, error) {
	driver, err := nvidia.Find(ctx, cfg.GPUDriverRoot)
	if err != nil {
		return nil, nil, err
	}
	gpus, err := driver.Select(cfg.GPUs)
	return driver, gpus, err
}

// offerGPUs adds the listed GPUs to the node's capacity. A node whose driver is unusable starts without them, because its other sandboxes
// must not depend on that.
func (env *environment) offerGPUs(ctx context.Context, capacity *types.Resources) gpuOffer {
	o := gpuOffer{host: &nvidia.Host{Root: env.cfg.GPUDriverRoot, Dir: env.path("node", "nvidia")}, missing: map[string]string{}}
	if len(env.cfg.GPUs) == 0 {
		_ = os.RemoveAll(o.host.Dir) // the next start tries again
		return o
	}
	driver, gpus, err := listedGPUs(ctx, env.cfg)
	for _, g := range gpus {
		o.addresses = append(o.addresses, g.Address)
	}
	if err == nil {
		o.host.Agent, err = env.binaries.agent(ctx)
	}
	if err == nil {
		_, err = o.host.Open(ctx, o.addresses) // so that the first create need not copy the driver's files
	}
	if err != nil {
		env.log.ErrorContext(ctx, "the node offers no GPU", slog.Any("err", err))
		o.addresses, o.missing[types.MissingGPU] = nil, err.Error()
		return o
	}
	if err := gvisor.CheckDriver(driver.Version); err != nil {
		env.log.WarnContext(ctx, "only containers can use the node's GPUs", slog.Any("err", err))
		o.missing[types.MissingGVisorGPU] = err.Error()
	}
	capacity.GPUs, capacity.GPUModel = nvidia.Capacity(gpus)
	return o
}

// problems reports the GPUs that are listed, but that no sandbox can use.
func (o *gpuOffer) problems(cfg *config.Config) []client.HostProblem {
	why := o.missing[types.MissingGPU]
	if why == "" && len(cfg.ContainerProjects) == 0 {
		why = o.missing[types.MissingGVisorGPU]
	}
	if why == "" {
		return nil
	}
	return []client.HostProblem{{Check: "gpus", Detail: why, Remedy: gpuRemedy}}
}

// CheckGPUs returns an error if the settings list GPUs that sandboxes could not use. Otherwise it describes them.
func CheckGPUs(ctx context.Context, cfg *config.Config) (string, error) {
	driver, gpus, err := listedGPUs(ctx, cfg)
	if err != nil {
		return "", err
	}
	if _, err := driver.Devices(ctx, gpus); err != nil {
		return "", err
	}
	if err := driver.CheckLibraries(); err != nil {
		return "", err
	}
	if err := gvisor.CheckDriver(driver.Version); err != nil && len(cfg.ContainerProjects) == 0 {
		return "", err
	}
	count, model := nvidia.Capacity(gpus)
	return fmt.Sprintf("%d of the host's %d offered: %s, with the driver %s", count, len(driver.GPUs), model, driver.Version), nil
}

// gpuFindings checks the driver and the devices of the listed GPUs.
func gpuFindings(ctx context.Context, cfg *config.Config) []preflight.Finding {
	if len(cfg.GPUs) == 0 {
		return nil
	}
	detail, err := CheckGPUs(ctx, cfg)
	if err != nil {
		return []preflight.Finding{{Check: "gpus", Level: preflight.LevelFail, Detail: err.Error(), Remedy: gpuRemedy}}
	}
	return []preflight.Finding{{Check: "gpus", Level: preflight.LevelOK, Detail: detail}}
}

// grantGPUs gives the default project the GPUs of a single host. It leaves a quota that an administrator has changed since the last
// grant, whose number a file records.
func (d bootstrap) grantGPUs(ctx context.Context) error {
	if len(d.cfg.GPUs) == 0 || d.isShared(ctx) {
		return nil
	}
	path, offered := d.path("server", "granted-gpus"), d.node.journal.Totals().Capacity.GPUs
	text, _ := os.ReadFile(path)                         //nolint:gosec // in the data directory; missing before the first grant
	granted, _ := strconv.ParseInt(string(text), 10, 64) // then 0
	if q, _ := d.server.Cluster.Quotas.Of(""); offered <= granted || q.GPUs != granted {
		return nil
	}
	if _, err := d.server.Projects.SetQuota(ctx, types.Project("").String(), projects.QuotaChange{GPUs: &offered}); err != nil {
		return fmt.Errorf("grant the GPUs to the default project: %w", err)
	}
	return durable.Write(path, strconv.AppendInt(nil, offered, 10), 0o600)
}
