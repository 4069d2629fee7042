package backups

import (
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/spf13/pflag"

	"github.com/cloister-dev/cloister/internal/daemon/config"
	"github.com/cloister-dev/cloister/internal/lib/socket"
)

const lookupTimeout = 5 * time.Second

// checkAddress warns if the restored settings advertise an address of another host.
func (bc commands) checkAddress(ctx context.Context, dir string, last config.Start) {
	at := config.Host{}.Locate(pflag.NewFlagSet("none", pflag.ContinueOnError), append(slices.Clip(bc.Environ), "CLOISTER_DATA_DIR="+dir))
	cfg, err := at.Load(last, bc.Environ)
	if err != nil {
		return // the start reports invalid settings
	}
	for _, s := range []struct{ name, value, remedy string }{
		{"cluster-advertise", cfg.ClusterAdvertise, "run `cloister down`, and restore again with --replace --advertise HOST:PORT"},
		{"node-address", cfg.NodeAddress, "correct that setting"},
	} {
		if s.value != "" && !isOwnHost(ctx, socket.Hostname(s.value)) {
			bc.Notes(fmt.Sprintf("warning: %s is %s, which is not an address of this host. Unless you point it here, %s.", s.name, s.value, s.remedy))
		}
	}
}

// isOwnHost reports whether a name or address refers to one of this host's interfaces.
func isOwnHost(ctx context.Context, host string) bool {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	resolved, _ := net.DefaultResolver.LookupIP(ctx, "ip", host) // members cannot reach an unknown name either
	own, err := net.InterfaceAddrs()
	return err != nil || slices.ContainsFunc(resolved, net.IP.IsLoopback) || slices.ContainsFunc(own, func(a net.Addr) bool {
		prefix, ok := a.(*net.IPNet)
		return ok && slices.ContainsFunc(resolved, prefix.IP.Equal)
	})
}
