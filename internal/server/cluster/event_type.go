package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/agext/levenshtein"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
)

// EventType is a value of Event.Type with its description.
type EventType struct{ Name, Meaning string }

// EventTypes returns all event types, sandbox events first.
func EventTypes() []EventType { return slices.Concat(sandboxEvents(), serverEvents(), memberEvents()) }

func sandboxEvents() []EventType {
	return []EventType{
		{"created", "a sandbox was created"},
		{"started", "the sandbox started running"},
		{"killed", "the sandbox was killed on request"},
		{"timed_out", "the sandbox reached its timeout"},
		{"failed", "the sandbox exited unexpectedly; the message has the reason"},
		{"crashed", "a sandbox could not be created or resumed, because its sentry crashed; the message has the path of the trace"},
		{"lost", "the sandbox's node is down, or its process exited while the node's daemon was not running"},
		{"found", "a lost sandbox is available again because its node reconnected"},
		{"adopted", "the sandbox's node restarted and found it still running"},
		{"timeout_set", "the sandbox's timeout was changed"},
		{"egress_set", "the sandbox's outbound rules were changed"},
		{"metadata_set", "the sandbox's metadata was changed"},
		{"mounts_set", "a mount was added to the running sandbox, or removed from it"},
		{"tokens_rotated", "the sandbox's access and traffic tokens were rotated"},
		{"out_of_memory", "the kernel killed a process in the sandbox for lack of memory"},
		{"frozen", "the sandbox was frozen because it was exhausting its node's disk space or memory"},
		{"thawed", "a frozen sandbox continues"},
		{"paused", "the sandbox was paused"},
		{"resumed", "the sandbox was resumed"},
		{"snapshotted", "a snapshot of the sandbox was taken"},
		{"resized", "the sandbox got other CPUs, memory or disk"},
		{"rolled_back", "the sandbox was rolled back to a snapshot"},
		{"resume_failed", "a drain paused the sandbox to move its volumes, and could not resume it; the message has the reason"},
		{"moved", "the sandbox was moved to another node"},
		{"departed", "move step: the source node saved the sandbox"},
		{"arrived", "move step: the sandbox is running or paused on the target node"},
		{"received", "move step: the target node received the sandbox and waits for the commit"},
		{"returned", "move step: the move was aborted and the sandbox continues on the source node"},
		{"forgotten", "move step: the source node deleted its copy"},
		{"replicated", "the paused sandbox's checkpoint was replicated to another node or the bucket"},
		{"checkpoint_damaged", "the sandbox's checkpoint does not match its checksums; the message names the file"},
		{"checkpointed", "a periodic recovery point was saved"},
		{"checkpoint_failed", "periodic recovery points have started to fail, or a backup lacks a volume; the message has the reason"},
		{"recovered", "the sandbox was recovered from a replica, or returned to the recovery point whose time is in the field recovered_from"},
		{"recovery_expired", "a lost or failed sandbox was deleted, because it was not recovered within a day"},
		{"resume_failed", "the server could not resume a sandbox that its host's shutdown or failure had paused, and will retry"},
		{"kill_wanted", "the sandbox will be killed when its node reconnects"},
	}
}

func serverEvents() []EventType {
	return []EventType{
		{"snapshot_created", "a snapshot was created and can be used as a template"},
		{"template_built", "a template has a new build"},
		{"template_build_failed", "a template build failed"},
		{"template_deleted", "a template was deleted"},
		{"template_outdated", "a template must be rebuilt; the message has the reason"},
		{"template_corrected", "a template had the configuration of another image and was corrected"},
		{"volume_created", "a volume was created"},
		{"volume_moved", "a volume was moved to another node"},
		{"volume_recovered", "a volume was recovered on another node from its last backup"},
		{"volume_over_quota", "a volume without a size grew past the disk quota, and a sandbox that writes to it was paused"},
		{"volume_removed", "a volume and its files were deleted"},
		{"network_created", "a sandbox network was created"},
		{"network_exposed", "the exposure settings of a network were changed"},
		{"network_removed", "a network was deleted"},
		{"networks_filling", "nearly all addresses in overlay-range are assigned to nodes"},
		{"image_created", "a VM disk image was created"},
		{"image_removed", "a VM disk image was deleted"},
		{"vm_created", "a VM was created"},
		{"vm_running", "a VM was started or resumed"},
		{"vm_paused", "a VM was paused; the message has the reason"},
		{"vm_stopped", "a VM was stopped; the message identifies what stopped it"},
		{"vm_crashed", "a VM exited unexpectedly; the message has the reason"},
		{"vm_renamed", "a VM was renamed"},
		{"vm_moved", "a VM and its disk were moved to another node"},
		{"vm_recovered", "the record of a VM that was found on a node was restored"},
		{"vm_removed", "a VM and its disk were deleted"},
		{"vm_tokens_rotated", "a VM's traffic and access tokens were rotated"},
		{"vm_credential_created", "a console and SSH credential was created for a VM"},
		{"vm_credential_revoked", "a VM credential was revoked"},
		{"workshop_created", "a workshop was created"},
		{"workshop_joined", "a participant received a sandbox or VM; the message names the seat"},
		{"workshop_extended", "a workshop's deadline was extended"},
		{"workshop_ending", "a workshop's sandboxes or VMs stop in 15 minutes"},
		{"workshop_stopped", "a workshop reached its deadline; its sandboxes or VMs are suspended, and deleted after the grace period"},
		{"workshop_ended", "a workshop was deleted with its sandboxes or VMs"},
	}
}

func memberEvents() []EventType {
	return []EventType{
		{"node_registered", "a node registered with the server"},
		{"node_removed", "a node was removed from the cluster"},
		{"node_ready", "a node is ready"},
		{"node_suspect", "a node missed heartbeats and receives no new sandboxes"},
		{"node_down", "a node is down; its paused sandboxes are recovered on other nodes"},
		{"node_labelled", "a node's labels were changed"},
		{"node_dedicated", "the projects that a node requests or may serve were changed"},
		{"node_tainted", "a node's taints were changed"},
		{"node_cordoned", "a node was cordoned and receives no new sandboxes"},
		{"node_uncordoned", "a node was uncordoned and receives new sandboxes again"},
		{"node_draining", "a drain started moving a node's sandboxes to other nodes"},
		{"node_drained", "a drain finished and the node has no sandboxes"},
		{"node_drain_failed", "a drain could not move every sandbox; the message has the details"},
		{"node_evacuating", "a node is pausing its sandboxes, because its host shuts down or is about to disappear"},
		{"node_disk_pressure", "a node's disk is nearly full, so it receives no new sandboxes"},
		{"node_disk_room", "a node has enough free disk space again"},
		{"member_joined", "a host joined the cluster"},
		{"server_joined", "a host joined the cluster as a server"},
		{"server_promoted", "a server became a voter"},
		{"server_unreachable", "the leader no longer receives a server's heartbeats"},
		{"server_ready", "an unreachable server is ready again"},
		{"server_removed", "a server left the cluster or was removed"},
		{"leader_elected", "a server became the leader"},
		{"member_left", "a host left the cluster or was removed"},
		{"member_duplicated", "a second host presented a member's identity and was rejected; the fields connected and rejected have the addresses"},
		{"authority_changed", "a CA rotation advanced; the message describes the stage"},
		{"certificate_failed", "attempts to obtain or renew the public certificate have started to fail; the message has the reason"},
		{"token_created", "a join token was created"},
		{"token_revoked", "a join token was revoked"},
		{"key_created", "an API key was created"},
		{"key_revoked", "an API key was revoked"},
		{"user_created", "a user was created"},
		{"user_removed", "a user was removed"},
		{"user_role_changed", "a user's role was changed or removed"},
		{"user_invited", "a user was invited to set a password within one hour"},
		{"user_password_set", "a user set a password"},
		{"user_factor_changed", "a user's second factor was added or removed"},
		{"user_quota", "a user's quota was changed"},
		{"project_created", "a project was created"},
		{"project_ceiling", "a project's outbound ceiling was changed"},
		{"project_quota", "a project's quota was changed"},
		{"project_defaults", "the defaults of a project's sandboxes were changed"},
		{"project_deleted", "a project was deleted"},
		{"audit_failing", "audit records cannot be written and are buffered in memory; the message has the reason"},
		{"audit_kept", "audit records are being written again"},
		{"backup_created", "a backup of the server was stored"},
		{"backup_failed", "scheduled backups have started to fail; the message has the reason"},
		{"restore_finished", "an administrator finished a restore"},
		{"scheduler_changed", "the scheduling policy was changed"},
	}
}

// IsClusterEvent reports whether events of a type concern the whole cluster. They appear only in the project "default".
func IsClusterEvent(kind string) bool {
	switch kind {
	case "networks_filling", "authority_changed", "scheduler_changed":
		return true
	case "user_role_changed": // a change of a project role belongs to that project
		return false
	}
	about, _, _ := strings.Cut(kind, "_")
	return slices.Contains([]string{"node", "member", "server", "leader", "token", "user", "project", "audit"}, about)
}

// checkEventType returns ErrInvalid for an unknown event type. It is called only if a query found nothing, because a newer node may report
// types that this server does not know.
func checkEventType(kind string) error {
	all := EventTypes()
	if kind == "" || slices.ContainsFunc(all, func(t EventType) bool { return t.Name == kind }) {
		return nil
	}
	nearest := slices.MinFunc(all, func(a, b EventType) int {
		typed := kind[:min(len(kind), 80)]
		return cmp.Compare(levenshtein.Distance(a.Name, typed, nil), levenshtein.Distance(b.Name, typed, nil))
	})
	return errdefs.Invalidf("unknown event type %.80q; the closest is %s, and docs/reference/events-metrics.md lists all", kind, nearest.Name)
}
