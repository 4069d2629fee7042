package agent

import (
	"context"
	"fmt"
)

// opKind names the holder of an instance's op. It completes the sentence "the sandbox is busy with".
type opKind string

const (
	opCreate        opKind = "its start"
	opStop          opKind = "its stop"
	opPause         opKind = "a pause"
	opResume        opKind = "a resume"
	opSnapshot      opKind = "a snapshot"
	opRecoveryPoint opKind = "a recovery point"
	opRollback      opKind = "a rollback"
	opFreeze        opKind = "a freeze or a thaw"
	opMove          opKind = "a move"
	// opDrain is the part of a move that waits for the open connections, and rejects new ones.
	opDrain      opKind = "the start of a move"
	opEvacuation opKind = "an evacuation or a shutdown"
	opRecovery   opKind = "a recovery"
	opRepair     opKind = "the repair of a checkpoint"
	opBackup     opKind = "a backup of its volumes"
	opMount      opKind = "a change of its mounts"
	opUpdate     opKind = "an update"
	opCleanup    opKind = "a cleanup"
)

// lock takes op for an operation.
func (in *instance) lock(ctx context.Context, o opKind) error {
	select {
	case in.op <- struct{}{}:
		in.setOperation(o)
		return nil
	case <-ctx.Done():
	}
	if holder := in.currentOperation(); holder != "" {
		return fmt.Errorf("wait for sandbox %s, which is busy with %s: %w", in.id, holder, ctx.Err())
	}
	return fmt.Errorf("wait for sandbox %s: %w", in.id, ctx.Err())
}

// tryLock takes op for an operation if it is free.
func (in *instance) tryLock(o opKind) bool {
	select {
	case in.op <- struct{}{}:
		in.setOperation(o)
		return true
	default:
		return false
	}
}

func (in *instance) unlock() {
	in.setOperation("")
	<-in.op
}

// setOperation changes what the holder of op is doing.
//
// Preconditions: the caller holds in.op.
func (in *instance) setOperation(o opKind) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.operation = o
}

func (in *instance) currentOperation() opKind {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.operation
}

// saving reports whether the sandbox is being saved without a change of its state.
func (in *instance) saving() bool {
	o := in.currentOperation()
	return o == opSnapshot || o == opRecoveryPoint
}
