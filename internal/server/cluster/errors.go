package cluster

import (
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	"github.com/cloister-dev/cloister/internal/core/types"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
)

// ErrTemplateMissing means that a node lacks a sandbox's image or checkpoint and could not fetch it.
var ErrTemplateMissing = errors.New("the node does not have the template")

// marked is an error that also matches a second error, whose text is hidden.
type marked struct{ err, mark error }

// MarkedAs returns an error that has the text of err and matches both err and as.
func MarkedAs(err, as error) error { return marked{err, as} }

func (m marked) Error() string { return m.err.Error() }

func (m marked) Unwrap() []error { return []error{m.err, m.mark} }

// ErrNotSent means that a request was never sent, because the node is not connected.
var ErrNotSent = errors.New("the request was not sent to the node")

// SandboxSettings has the sandbox settings that older nodes ignore. Create requests and moved sandboxes implement it.
type SandboxSettings interface {
	GetPorts() *agentv1.Ports
	GetProject() string
	GetVolumes() []*agentv1.VolumeMount
	GetMetadata() map[string]string
}

// CheckSupported returns an error if an older node dropped a requested setting: ports, project, volumes or network. Such a node would leave closed
// ports open, expose the sandbox in the project "default", or run it without its volumes or network.
func CheckSupported(node types.NodeID, asked SandboxSettings, got *agentv1.Sandbox) error {
	var what string
	switch {
	case !proto.Equal(asked.GetPorts(), got.GetPorts()):
		what = "does not support port settings"
	case asked.GetProject() != got.GetProject():
		what = "does not support projects"
	case len(asked.GetVolumes()) != len(got.GetVolumes()):
		what = "does not support volumes"
	case !slices.EqualFunc(asked.GetVolumes(), got.GetVolumes(), func(a, b *agentv1.VolumeMount) bool { return a.GetSubPath() == b.GetSubPath() }):
		what = "does not support subpaths of volumes"
	case asked.GetMetadata()[types.KeyNetwork] != "" && got.GetNetworkAddress() == "":
		what = "does not support sandbox networks"
	default:
		return nil
	}
	return marked{errdefs.Unsupportedf("node %s runs an older version that %s; upgrade the node", node, what), ErrTemplateMissing}
}

// IsNodeFault reports whether an error is the node's fault rather than the request's.
func IsNodeFault(err error) bool {
	if err == nil {
		return false
	}
	for _, kind := range []error{
		errdefs.ErrExhausted, errdefs.ErrInvalid, errdefs.ErrConflict, errdefs.ErrNotFound, errdefs.ErrUnsupported, errdefs.ErrDenied,
	} {
		if errors.Is(err, kind) {
			return false
		}
	}
	return true
}
