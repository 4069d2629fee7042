package v1

import (
	"cmp"
	"time"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/activity"
	"github.com/cloister-dev/cloister/internal/server/report"
	"github.com/cloister-dev/cloister/internal/server/sandboxrecord"
)

// roundedSeconds returns a duration in seconds, to the millisecond.
func roundedSeconds(d time.Duration) float64 {
	return float64(d.Round(time.Millisecond).Milliseconds()) / 1000
}

func recordToWire(r *sandboxrecord.Record) client.SandboxRecord {
	out := client.SandboxRecord{
		ID: string(r.ID), Project: r.Project.String(), Template: r.TemplateName, TemplateID: string(r.TemplateID), Engine: cmp.Or(string(r.Engine), "gvisor"),
		NodeID: string(r.NodeID), Resources: client.Resources(r.Resources), Metadata: r.Metadata, State: string(r.State),
		StartedAt: r.StartedAt, EndedAt: r.EndedAt, End: r.End, Reason: r.Reason, Incomplete: r.Incomplete(),
		Disturbances:      each(r.Disturbances(), func(d sandboxrecord.Disturbance) client.Disturbance { return client.Disturbance(d) }),
		CreateWaitSeconds: roundedSeconds(r.CreateWait), CPUSeconds: roundedSeconds(r.CPU), CPUWaitedSeconds: roundedSeconds(r.Waited), CPUThrottledSeconds: roundedSeconds(r.Throttled),
		PeakMemoryBytes: r.PeakMemory, PeakDiskBytes: r.PeakDisk, OOMKills: r.OOMKills, KilledProcesses: r.Killed,
		Freezes: r.Freezes, FrozenSeconds: roundedSeconds(r.Frozen), Moves: r.Moves, Recoveries: r.Recoveries,
		DeniedConnections: r.Denied, DeniedDestinations: r.Destinations, Commands: commandCountsToWire(r.Commands.Counts()),
	}
	if out.Metadata == nil {
		out.Metadata = map[string]string{}
	}
	out.Commands.Partial = r.Commands.Stale
	for _, c := range r.Latest {
		one := client.GuestCommand{StartedAt: c.StartedAt, Seconds: roundedSeconds(c.Duration), TimedOut: c.TimedOut, Text: c.Text}
		if !c.Running {
			one.ExitCode = &c.ExitCode
		}
		out.Commands.Latest = append(out.Commands.Latest, one)
	}
	return out
}

func commandCountsToWire(c activity.CommandCounts) client.GuestCommands {
	return client.GuestCommands{Total: c.Total, Failed: c.Failed, TimedOut: c.TimedOut, Running: c.Running}
}

func reportToWire(r *report.Report) client.Report {
	out := client.Report{
		Sandboxes: r.Total, Active: r.Active, Incomplete: r.Incomplete, DisturbedCount: r.DisturbedCount, DisturbedBy: r.Kinds, Ends: r.Ends,
		Disturbed: each(r.Disturbed, func(d sandboxrecord.Record) client.SandboxRecord { return recordToWire(&d) }),
		From:      r.From, To: r.To, Peak: r.Peak, Commands: commandCountsToWire(r.Commands), StepSeconds: r.Step.Seconds(), Timeline: []client.ReportStep{},
		Distributions: each(r.Distributions, func(d report.Distribution) client.Distribution { return client.Distribution(d) }),
		Advice:        each(r.Advice, func(a report.Advice) client.Advice { return client.Advice(a) }),
		Memory: each(r.Points, func(p report.Point) client.MemoryPoint {
			return client.MemoryPoint{ID: string(p.ID), StartedAt: p.StartedAt, PeakBytes: p.Peak, LimitBytes: p.Limit, Disturbed: p.Disturbed}
		}),
	}
	for i, s := range r.Steps {
		out.Timeline = append(out.Timeline, client.ReportStep{Time: r.From.Add(time.Duration(i) * r.Step), Started: s.Started, Disturbed: s.Disturbed, Peak: s.Peak})
	}
	return out
}
