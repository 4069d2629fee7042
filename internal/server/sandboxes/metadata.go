package sandboxes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/wire"
	"github.com/cloister-dev/cloister/internal/server/cluster"
)

// SetMetadata sets keys of a running sandbox's metadata, and removes those whose value is empty.
// Errors: ErrInvalid, ErrNotFound, ErrConflict if it is paused.
func (c *Manager) SetMetadata(ctx context.Context, id types.SandboxID, changes map[string]string) (types.Sandbox, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cluster.Limits.CreateDeadline)
	defer cancel()
	h, release, err := c.lockRunning(ctx, id, "change its metadata")
	if err != nil {
		return types.Sandbox{}, err
	}
	defer release()
	metadata, err := mergeMetadata(h.Sandbox.Metadata, changes)
	if err != nil {
		return types.Sandbox{}, err
	}
	resp, err := h.Agent.SetMetadata(ctx, &agentv1.SetMetadataRequest{Id: string(id), Metadata: metadata})
	if err = wire.FromNode(h.Sandbox.NodeID, err); err != nil {
		return types.Sandbox{}, fmt.Errorf("set the metadata of sandbox %s: %w", id, err)
	}
	return c.cluster.IndexResponse(h.Sandbox.NodeID, resp.GetSandbox())
}

// lockRunning locks a sandbox that is not paused, until release. purpose completes the error for a paused one.
func (c *Manager) lockRunning(ctx context.Context, id types.SandboxID, purpose string) (h cluster.Handle, release func(), err error) {
	if _, err := c.cluster.Resolve(ctx, id); err != nil { // before the lock, which another project must not take
		return h, nil, err
	}
	if release, err = c.cluster.Locks.Acquire(ctx, id); err != nil {
		return h, nil, err
	}
	if box, _ := c.cluster.Index.Get(id); box.State == types.StateMigrating { // see cluster.Handle.Locked
		err = errdefs.Unavailablef("the move of sandbox %s was interrupted; retry in a few seconds", id)
	} else if h, err = c.cluster.Resolve(ctx, id); err == nil && h.Sandbox.State == types.StatePaused {
		err = errdefs.Conflictf("sandbox %s is paused: resume it before you %s", id, purpose)
	}
	if err != nil {
		release()
		return h, nil, err
	}
	return h, release, nil
}

// checkReservedKeys rejects a key with Cloister's prefix that has no meaning, such as a misspelled one.
func checkReservedKeys(metadata map[string]string) error {
	settable := []string{types.KeyCheckpointEvery, types.KeyCreateWait, types.KeyEngine, keyImage, keyImageMode, keyImageUser, types.KeyMounts, types.KeyName, types.KeyNetwork, cluster.KeyNodeAffinity, cluster.KeyNodeSelector, keySize, cluster.KeySticky, cluster.KeyTolerations}
	for key := range metadata {
		stamped := key == types.KeyUser || key == types.KeyWorkshop || key == types.KeyParticipant || key == types.KeySeat || key == types.KeyCommandText
		if strings.HasPrefix(key, types.LabelPrefix) && !stamped && !slices.Contains(settable, key) {
			return errdefs.Invalidf("metadata %.80q: unknown key with the reserved prefix; expected one of %s", key, strings.Join(settable, ", "))
		}
	}
	return nil
}

// withValue returns metadata with a value for a key, or without the key if the value is empty. It does not modify its argument.
func withValue(metadata map[string]string, key, value string) map[string]string {
	if old, set := metadata[key]; old == value && set == (value != "") {
		return metadata
	}
	out := make(map[string]string, len(metadata)+1)
	maps.Copy(out, metadata)
	if out[key] = value; value == "" {
		delete(out, key)
	}
	return out
}

// stamp sets the owner of a new sandbox, and whether it records the text of commands. A client can set neither key.
func (c *Manager) stamp(ctx context.Context, msg *agentv1.CreateRequest) {
	commandText := ""
	if c.cluster.Defaults.Of(types.Project(msg.GetProject())).CommandText {
		commandText = "on"
	}
	msg.Metadata = withValue(types.StampOwner(ctx, msg.GetMetadata()), types.KeyCommandText, commandText)
}

func mergeMetadata(old, changes map[string]string) (map[string]string, error) {
	if changes == nil {
		return nil, errdefs.Invalidf("metadata is missing: expected the keys to set, with null for those to remove")
	}
	out := make(map[string]string)
	maps.Copy(out, old)
	for key, value := range changes {
		if strings.HasPrefix(key, types.LabelPrefix) && key != types.KeyCheckpointEvery && value != old[key] { // they decide the owner, the network and the placement
			return nil, errdefs.Invalidf("metadata %.80q: keys that start with %s are fixed at creation", key, types.LabelPrefix)
		}
		if out[key] = value; value == "" {
			delete(out, key)
		}
	}
	return out, errors.Join(cluster.CheckMetadata(out), checkInterval(out))
}
