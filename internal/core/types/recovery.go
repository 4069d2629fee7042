package types

import (
	"strings"
	"time"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

const (
	// KeyCheckpointEvery is the metadata key with the interval between a sandbox's recovery points. Templates and projects set it too.
	KeyCheckpointEvery = LabelPrefix + "checkpoint-every"
	// LabelEphemeral is "true" on a node whose host may disappear at any time.
	LabelEphemeral = LabelPrefix + "ephemeral"

	// RecoveryPeriod is how long a lost or failed sandbox retains its recovery point.
	RecoveryPeriod = 24 * time.Hour
	// MinCheckpointInterval is the shortest interval between recovery points.
	MinCheckpointInterval = time.Second
	// MaxCheckpointInterval is the longest.
	MaxCheckpointInterval = 30 * 24 * time.Hour
	// DefaultEvacuationDeadline fits into the two minutes of a spot notice.
	DefaultEvacuationDeadline = 90 * time.Second
	// MaxEvacuationDeadline limits the deadline.
	MaxEvacuationDeadline = time.Hour
	// IntervalOff is the interval that disables periodic recovery points, even if the template or the project has one.
	IntervalOff = "off"
)

// RecoveryPoint is the last saved state of a sandbox that has run since: its last pause, or a periodic checkpoint. The zero value means none.
type RecoveryPoint struct {
	Checkpoint string         `json:"checkpoint"`
	At         time.Time      `json:"at"`
	Kind       CheckpointKind `json:"kind"`
	Bytes      int64          `json:"bytes"`
}

// Exists reports whether there is a recovery point.
func (p RecoveryPoint) Exists() bool { return p.Checkpoint != "" }

// ParseCheckpointInterval parses an interval between recovery points. It returns 0 for "", "0" and IntervalOff. Errors: ErrInvalid.
func ParseCheckpointInterval(text string) (time.Duration, error) {
	word := strings.ToLower(strings.TrimSpace(text))
	if word == "" || word == IntervalOff {
		return 0, nil
	}
	d, err := time.ParseDuration(word)
	if err != nil || d != 0 && (d < MinCheckpointInterval || d > MaxCheckpointInterval) {
		return 0, errdefs.Invalidf("checkpoint interval %.40q: expected a duration from 1s to 720h, such as 90s, 5m or 1h, or %s", text, IntervalOff)
	}
	return d, nil
}

// CheckpointEvery returns the interval between the sandbox's periodic recovery points, or 0 if it has none.
func (b *Sandbox) CheckpointEvery() time.Duration {
	d, _ := ParseCheckpointInterval(b.Metadata[KeyCheckpointEvery]) // the server has validated it
	return d
}

// RecoversAutomatically reports whether the sandbox returns to its recovery point without a request, once its guest is dead.
func (b *Sandbox) RecoversAutomatically() bool { return b.AutoPause || b.CheckpointEvery() > 0 }

// Recoverable reports whether the sandbox is lost or has failed, and still has a recovery point.
func (b *Sandbox) Recoverable() bool {
	return (b.State == StateLost || b.State == StateFailed) && b.RecoveryPoint.Exists()
}

// AwaitsRecovery reports whether the sandbox's node has recorded it as recoverable. That excludes one whose node is only down.
func (b *Sandbox) AwaitsRecovery() bool { return b.Recoverable() && b.Cause != CauseNodeDown }

// Gone reports whether the sandbox has ended, and has no recovery point.
func (b *Sandbox) Gone() bool { return b.State.Ended() && !b.Recoverable() }

// PausePoint returns the checkpoint of a paused sandbox as a recovery point.
func (b *Sandbox) PausePoint() RecoveryPoint {
	p := RecoveryPoint{Checkpoint: b.Checkpoint, At: b.PausedAt, Kind: b.PausedKind, Bytes: b.PausedBytes}
	if b.PausedAt.Equal(b.RecoveredAt) { // a recovery has paused it, in an older checkpoint
		p.At = b.RecoveredFrom
	}
	return p
}

// AtRecoveryPoint returns the sandbox as it would be if it were paused at its recovery point.
func (b *Sandbox) AtRecoveryPoint() Sandbox {
	out, p := *b, b.RecoveryPoint
	out.State, out.Checkpoint, out.PausedAt, out.PausedKind, out.PausedBytes = StatePaused, p.Checkpoint, p.At, p.Kind, p.Bytes
	return out
}

// CheckDamage returns ErrConflict if the sandbox is Damaged.
func (b *Sandbox) CheckDamage() error {
	if !b.Damaged {
		return nil
	}
	return errdefs.Conflictf("the checkpoint of sandbox %s is damaged: roll back to a snapshot, or accept corrupt files or memory with "+
		"`cloister sandbox resume --allow-damaged %[1]s`", b.ID)
}
