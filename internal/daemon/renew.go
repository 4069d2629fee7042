package daemon

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"time"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/auth"
	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/daemon/join"
	clusterv1 "github.com/cloister-dev/cloister/internal/rpc/gen/cluster/v1"
)

// renewTimeout limits one renewal attempt. maxRenewDelay is the maximum delay between attempts.
const (
	renewTimeout  = 15 * time.Second
	maxRenewDelay = time.Minute
)

// renewCheckInterval is the interval at which a member checks whether the server requests an early renewal.
const renewCheckInterval = 5 * time.Second

// renew renews the certificate when it is due or when the server requests it, until ctx is done. After a failure, it retries several times
// before the current certificate expires.
func (m *memberRole) renew(ctx context.Context) {
	for m.untilRenewal(ctx) {
		err := m.renewOnce(ctx)
		if err != nil && ctx.Err() == nil && !time.Now().Before(m.identity.Expires()) {
			err = join.RenewExpired(ctx, m.identity, m.servers())
		}
		if err == nil {
			m.log.InfoContext(ctx, "certificate renewed", slog.Time("until", m.identity.Expires()))
			continue
		}
		m.logRenewalError(ctx, err)
		pause := renewDelay(time.Until(m.identity.Expires()), err)
		if !sleepUntil(ctx, time.Now().Add(pause)) {
			return
		}
	}
}

// renewDelay returns the delay after a failed renewal. It is shortest around the certificate's expiry, at which left is 0.
func renewDelay(left time.Duration, err error) time.Duration {
	if left <= 0 && renewalRejected(err) {
		return maxRenewDelay
	}
	return min(maxRenewDelay, max(left.Abs()/10, time.Second))
}

func renewalRejected(err error) bool {
	return errors.Is(err, errdefs.ErrDenied) || errors.Is(err, errdefs.ErrNotFound)
}

// untilRenewal waits until the certificate should be renewed. It returns false if ctx is done first.
func (m *memberRole) untilRenewal(ctx context.Context) bool {
	due := m.identity.RenewAt(time.Now(), rand.Float64()) //nolint:gosec // spreads load
	for {
		next := time.Now().Add(renewCheckInterval)
		if next.After(due) {
			return sleepUntil(ctx, due)
		}
		if !sleepUntil(ctx, next) {
			return false
		}
		if m.link.Connected() && m.renewalRequested(ctx) {
			return true
		}
	}
}

// renewalRequested reports whether the server requests a renewal now.
func (m *memberRole) renewalRequested(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	renew, err := m.check(ctx)
	if err != nil && !errors.Is(err, errdefs.ErrUnavailable) {
		m.log.DebugContext(ctx, "certificate check with the server failed", slog.Any("err", err))
	}
	return renew
}

func (m *memberRole) logRenewalError(ctx context.Context, err error) {
	switch {
	case ctx.Err() != nil:
	case renewalRejected(err):
		m.log.ErrorContext(ctx, "the server rejected the certificate renewal: this host is no longer a member; run `cloister join` with a new token",
			slog.Any("err", err))
	case time.Now().After(m.identity.Expires()):
		m.log.WarnContext(ctx, "the certificate has expired and the server is unreachable; retrying", slog.Any("err", err))
	default:
		m.log.WarnContext(ctx, "certificate not renewed; retrying", slog.Time("until", m.identity.Expires()), slog.Any("err", err))
	}
}

func (m *memberRole) renewOnce(ctx context.Context) error {
	request, err := m.identity.NewRequest()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, renewTimeout)
	defer cancel()
	resp, err := m.members.Renew(ctx, &clusterv1.RenewRequest{CertificateRequest: request.DER})
	if answer, ok := errors.AsType[*connect.Error](err); ok {
		err = join.KindOf(answer)
	}
	if err != nil {
		return fmt.Errorf("renew certificate: %w", err)
	}
	return m.identity.Save(request, auth.Grant{CertPEM: resp.GetCertificate(), AuthorityPEM: resp.GetAuthority(), Servers: resp.GetServers()})
}
