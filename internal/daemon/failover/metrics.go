package failover

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// Register registers the metrics that each of several servers has.
func (e *Elector) Register(to prometheus.Registerer) {
	with := promauto.With(to)
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_server_leaderless_seconds", Help: "Time since this server last knew of a leader; 0 while it does. Only with several servers.",
	}, func() float64 { return e.Leaderless().Seconds() })
	with.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "cloister_server_is_leader", Help: "1 if this server is the leader, otherwise 0. Only with several servers.",
	}, func() float64 {
		if e.Leads() {
			return 1
		}
		return 0
	})
}
