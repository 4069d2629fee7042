package store

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"time"

	"go.etcd.io/etcd/pkg/v3/featuregate"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/wal"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// Tuning of the single etcd member. Ticks are short because there is no network latency, and every start waits for an election. With 20 ms
// ticks, etcd starts in 70 ms and uses 1.2% of a CPU when idle (10 ms: 30 ms and 1.8%; 100 ms: 250 ms and 0.6%). Snapshots are frequent
// because the log since the last one stays in memory and is replayed at each start.
const (
	tickMillis      = 20
	electionMillis  = 100
	segmentBytes    = 8 << 20
	snapshotEntries = 5000
	catchUpEntries  = 500
	compactEvery    = time.Minute
	defragAboveMiB  = 100
	maxRequestBytes = 1 << 20
	slowApply       = time.Second
	defaultQuota    = 4 << 30
	memberName      = "cloister"
	unusedPeerURL   = "http://localhost:2380" // recorded in the member list; nothing listens there
	featureGates    = "InitialCorruptCheck=true,CompactHashCheck=true"
)

// startTimeout limits a start, because a member with a truncated log waits forever.
const startTimeout = 30 * time.Second

// setSegmentBytes lowers etcd's WAL segment size, which is a global variable, once per process.
//
//nolint:gochecknoglobals // guards a global variable of etcd
var setSegmentBytes = sync.OnceFunc(func() { wal.SegmentSizeBytes = segmentBytes })

// memberConfig returns the configuration of a single member without listeners.
func memberConfig(cfg Config, gates string) (*embed.Config, error) {
	peer, err := url.Parse(unusedPeerURL)
	if err != nil {
		return nil, fmt.Errorf("parse peer address: %w", err)
	}
	c := embed.NewConfig()
	c.Name = memberName
	c.Dir = cfg.Dir
	c.ListenPeerUrls, c.ListenClientUrls = nil, nil
	c.AdvertisePeerUrls, c.AdvertiseClientUrls = []url.URL{*peer}, nil
	c.InitialCluster = memberName + "=" + unusedPeerURL
	c.EnableGRPCGateway = false
	c.AuthToken = "" // etcd authentication is unused: the only client is this process
	c.TickMs, c.ElectionMs = tickMillis, electionMillis
	c.SnapshotCount, c.SnapshotCatchUpEntries = snapshotEntries, catchUpEntries
	c.QuotaBackendBytes = cfg.QuotaBytes
	c.MaxRequestBytes = maxRequestBytes
	c.AutoCompactionMode = embed.CompactorModePeriodic
	c.AutoCompactionRetention = compactEvery.String()
	c.BootstrapDefragThresholdMegabytes = defragAboveMiB
	c.WarningApplyDuration, c.WarningUnaryRequestDuration = slowApply, slowApply
	c.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zapLogger(cfg.Logger))
	gate, ok := c.ServerFeatureGate.(featuregate.MutableFeatureGate)
	if !ok {
		return nil, fmt.Errorf("etcd feature gate: %w", errors.ErrUnsupported)
	}
	if err := gate.Set(gates); err != nil {
		return nil, fmt.Errorf("etcd feature gate: %w", err)
	}
	return c, nil
}

// startMember starts etcd and waits until it is ready. On an error, it stops etcd again.
func startMember(ctx context.Context, cfg Config) (*embed.Etcd, error) {
	setSegmentBytes()
	c, err := memberConfig(cfg, featureGates)
	if err != nil {
		return nil, err
	}
	e, err := startEtcd(c)
	if err != nil {
		return nil, fmt.Errorf("start etcd in %s: %w; %s", cfg.Dir, err, remedy(cfg.Dir))
	}
	return awaitReady(ctx, cfg, e)
}

// awaitReady waits until etcd has a leader. On an error, it stops etcd.
func awaitReady(ctx context.Context, cfg Config, e *embed.Etcd) (_ *embed.Etcd, err error) {
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	select {
	case <-e.Server.ReadyNotify():
		return e, nil
	case <-e.Server.StopNotify():
		err = errdefs.Unavailablef("etcd in %s stopped while starting; see its log lines for the reason", cfg.Dir)
	case <-ctx.Done():
		err = fmt.Errorf("wait for etcd in %s: %w; %s", cfg.Dir, ctx.Err(), remedy(cfg.Dir))
	}
	e.Close()
	return nil, err
}

// startEtcd converts a panic, which etcd raises for some kinds of corruption, to an error.
func startEtcd(c *embed.Config) (e *embed.Etcd, err error) {
	if err := checkDatabase(c.Dir); err != nil {
		return nil, err
	}
	defer func() {
		if p := recover(); p != nil {
			e, err = nil, fmt.Errorf("etcd cannot read its files: %v", p)
		}
	}()
	return embed.StartEtcd(c)
}
