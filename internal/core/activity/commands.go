package activity

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"
)

const (
	// MaxCommands limits the commands in a list. The counts include the earlier ones.
	MaxCommands = 100
	// MaxText limits the text of a command, in bytes.
	MaxText = 256
	// MaxLogBytes limits the JSON encoding of a CommandLog, in which a byte of text takes up to six.
	MaxLogBytes = MaxCommands * (6*MaxText + 256)

	maxBootID = 32
)

// Command is a process that a client has started through the guest agent.
type Command struct {
	StartedAt time.Time `json:"started_at"`
	// Duration excludes pauses.
	Duration time.Duration `json:"duration"`
	// ExitCode is 128 plus the signal's number if one killed the process.
	ExitCode int  `json:"exit_code,omitempty"`
	Running  bool `json:"running,omitempty"`
	TimedOut bool `json:"timed_out,omitempty"`
	// Text is empty unless the project records it.
	Text string `json:"text,omitempty"`
}

// CommandCounts counts commands. Failed, TimedOut and Running are disjoint.
type CommandCounts struct {
	Total    int64 `json:"total,omitempty"`
	Failed   int64 `json:"failed,omitempty"`
	TimedOut int64 `json:"timed_out,omitempty"`
	Running  int64 `json:"running,omitempty"`
	// NoSpace counts the commands and uploads that have reported a full disk.
	NoSpace int64 `json:"no_space,omitempty"`
	// Disconnected counts the commands whose client has lost its stream without giving it up.
	Disconnected int64 `json:"disconnected,omitempty"`
}

// Count adds a command.
func (c *CommandCounts) Count(cmd *Command) {
	switch c.Total++; {
	case cmd.TimedOut:
		c.TimedOut++
	case cmd.Running:
		c.Running++
	case cmd.ExitCode != 0:
		c.Failed++
	}
}

// Plus returns the sum of two counts.
func (c *CommandCounts) Plus(o CommandCounts) CommandCounts {
	return CommandCounts{c.Total + o.Total, c.Failed + o.Failed, c.TimedOut + o.TimedOut, c.Running + o.Running, c.NoSpace + o.NoSpace, c.Disconnected + o.Disconnected}
}

// CommandLog is a guest agent's account of all commands since it booted. It is part of the guest's memory, and is not trusted.
type CommandLog struct {
	CommandCounts

	// Boot identifies the log. A later log replaces an earlier one with the same Boot, and otherwise follows it.
	Boot string `json:"boot,omitempty"`
	// Latest is ordered by start.
	Latest []Command `json:"latest,omitempty"`
}

// ParseCommands decodes a guest agent's JSON encoding of a CommandLog, and applies the limits.
func ParseCommands(data []byte) (*CommandLog, error) {
	var l CommandLog
	if err := json.Unmarshal(data, &l); err != nil {
		return nil, fmt.Errorf("parse the guest agent's commands: %w", err)
	}
	l.limit()
	return &l, nil
}

func (l *CommandLog) limit() {
	count := func(n int64) int64 { return min(max(n, 0), 1<<31) }
	l.CommandCounts = CommandCounts{count(l.Total), count(l.Failed), count(l.TimedOut), count(l.Running), count(l.NoSpace), count(l.Disconnected)}
	l.Boot, l.Latest = Clip(l.Boot, maxBootID), l.Latest[max(0, len(l.Latest)-MaxCommands):]
	for i := range l.Latest {
		c := &l.Latest[i]
		if c.StartedAt = c.StartedAt.UTC(); c.StartedAt.Year() < 1970 || c.StartedAt.Year() > 9999 {
			c.StartedAt = time.Unix(0, 0).UTC()
		}
		c.Duration, c.ExitCode, c.Text = amount(c.Duration), min(max(c.ExitCode, 0), 255), Clip(c.Text, MaxText)
	}
}

// WithoutText returns a copy of the log without the commands' texts.
func (l *CommandLog) WithoutText() *CommandLog {
	out := *l
	out.Latest = slices.Clone(l.Latest)
	for i := range out.Latest {
		out.Latest[i].Text = ""
	}
	return &out
}
