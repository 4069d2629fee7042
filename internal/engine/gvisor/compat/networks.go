package compat

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"gvisor.dev/gvisor/pkg/abi/linux"
	"gvisor.dev/gvisor/pkg/hostarch"
	"gvisor.dev/gvisor/pkg/log"
	"gvisor.dev/gvisor/pkg/marshal/primitive"
	"gvisor.dev/gvisor/pkg/sentry/arch"
	"gvisor.dev/gvisor/pkg/sentry/inet"
	"gvisor.dev/gvisor/pkg/sentry/kernel"
	"gvisor.dev/gvisor/pkg/sentry/socket/netfilter"
	"gvisor.dev/gvisor/pkg/sentry/socket/netstack"
	"gvisor.dev/gvisor/pkg/state"
	"gvisor.dev/gvisor/pkg/tcpip/stack"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/private"
)

// networksKey is the key of the guest's networks in a checkpoint.
const networksKey = "cloister-networks"

// networks saves and restores the network namespaces that a guest has created, as container engines do. gVisor saves only their sockets,
// which would then hang, and loses the links, addresses, routes and rules.
type networks struct {
	kernel *kernel.Kernel
	spaces []*inet.Namespace // the root namespace is first
	stacks []*stack.Stack    // one per namespace
	plans  string            // JSON of []plan, one per namespace
}

// finishNetworks completes the restore of a guest's networks. It is nil unless the checkpoint had any. A field of networks would change the
// format of checkpoints, even if it were not saved.
var finishNetworks func() //nolint:gochecknoglobals // a sentry restores one guest

// saveNetworks adds the guest's networks to all later checkpoints of the kernel.
func saveNetworks(k *kernel.Kernel) { k.AddStateToCheckpoint(networksKey, &networks{kernel: k}) }

// savesNetworks wraps a system call that can create a network namespace. flags returns the call's clone flags.
func savesNetworks(flags func(*kernel.Task, uintptr) uint64) func(kernel.SyscallFn) kernel.SyscallFn {
	return func(call kernel.SyscallFn) kernel.SyscallFn {
		return func(t *kernel.Task, n uintptr, args arch.SyscallArguments) (uintptr, *kernel.SyscallControl, error) {
			if flags(t, args[0].Value)&linux.CLONE_NEWNET != 0 {
				saveNetworks(t.Kernel())
				defer namespacesOf(t.Kernel()) // while the new one has a task
			}
			return call(t, n, args)
		}
	}
}

// Clone3Flags reads the flags of clone3 from the guest's memory. If they are unreadable, the call itself fails.
func Clone3Flags(t *kernel.Task, at uintptr) uint64 {
	var flags primitive.Uint64
	if _, err := flags.CopyIn(t, hostarch.Addr(at)); err != nil {
		return 0
	}
	return uint64(flags)
}

// StateTypeName implements state.Type.
func (*networks) StateTypeName() string { return "cloister.networks" }

// StateFields implements state.Type.
func (*networks) StateFields() []string { return []string{"kernel", "spaces", "stacks", "plans"} }

// StateSave implements state.SaverLoader. It runs before the stacks are saved, because they are further from the kernel in the object
// graph.
func (n *networks) StateSave(to state.Sink) {
	if err := n.record(); err != nil {
		state.Failf("record the guest's networks: %w", err)
	}
	for _, s := range n.stacks[1:] { // gVisor pauses only the root stack
		s.Pause()
	}
	n.stacks[0].RegisterResumableEndpoint(n)
	to.Save(0, &n.kernel)
	to.Save(1, &n.spaces)
	to.Save(2, &n.stacks) //nolint:mnd // the index in StateFields
	to.Save(3, &n.plans)  //nolint:mnd // as above
}

// StateLoad implements state.SaverLoader.
func (n *networks) StateLoad(_ context.Context, from state.Source) {
	from.Load(0, &n.kernel)
	from.LoadWait(1, &n.spaces)
	from.LoadWait(2, &n.stacks) //nolint:mnd // the index in StateFields
	from.Load(3, &n.plans)      //nolint:mnd // as above
	from.AfterLoad(func() {
		restoreFirst(n.stacks[0], n) // sockets need their links
		var all []plan
		if json.Unmarshal([]byte(n.plans), &all) == nil && len(all) > 0 { // Restore reports a failure
			restoreFirst(n.stacks[0], rebinder{all[0].Address})
		}
	})
}

// restoreFirst has a stack run e before it restores any socket.
func restoreFirst(s *stack.Stack, e stack.RestoredEndpoint) {
	pending := private.StackRestored.Of(s)
	*pending = slices.Insert(*pending, 0, e)
}

// record records all networks. It clears the forwarding tables of bridges, which cannot be saved.
func (n *networks) record() error {
	n.spaces, n.stacks = namespacesOf(n.kernel), nil
	var all []plan
	pairs := map[uintptr]int{}
	for _, space := range n.spaces {
		inner, ok := space.Stack().(*netstack.Stack)
		if !ok {
			return fmt.Errorf("unexpected network stack type %T", space.Stack())
		}
		n.stacks = append(n.stacks, inner.Stack)
		all = append(all, planOf(inner.Stack, pairs))
	}
	if _, address, ok := uplink(n.stacks[0]); ok {
		all[0].Address = netip.AddrFrom4(address.As4())
	}
	raw, err := json.Marshal(all)
	n.plans = string(raw)
	return err
}

// Resume implements stack.ResumableEndpoint. It runs when the guest continues after a save.
func (n *networks) Resume() {
	for _, s := range n.stacks[1:] {
		s.Resume()
	}
}

// Restore implements stack.RestoredEndpoint. It rebuilds the networks once the root namespace has its new address, and then restores the
// sockets of the other namespaces.
func (n *networks) Restore(*stack.Stack) {
	namespacesOf(n.kernel, n.spaces...)
	stacks := withUnrecorded(n.kernel, n.stacks)
	for i, s := range stacks[1:] {
		repairReassembly(s)
		s.ResetConfig()
		s.SetIPTables(netfilter.DefaultLinuxTables(s.Clock(), s.InsecureRNG()))
		if i+1 < len(n.spaces) {
			n.spaces[i+1].Stack().(*netstack.Stack).Stack = s //nolint:errcheck,forcetypeassert // as it was saved
		}
	}
	if err := n.rebuild(); err != nil {
		log.Warningf("the guest's networks are incomplete: %v", err)
	}
	trackConnections(stacks)
	sizes := prepareConnections(stacks)
	var running sync.WaitGroup
	g := gate{reached: make(chan struct{}), open: make(chan struct{})}
	for _, s := range stacks[1:] {
		s.RegisterRestoredEndpoint(g)
		running.Go(s.Restore)
		<-g.reached
	}
	finishNetworks = func() {
		close(g.open)
		running.Wait()
		for _, s := range stacks {
			resumeConnections(s, sizes)
		}
	}
}

// gate stops the restore of a stack after its last socket. gVisor would next wait for the sockets of all stacks, on a WaitGroup that panics if
// another stack adds to it meanwhile.
type gate struct{ reached, open chan struct{} }

// Restore implements stack.RestoredEndpoint.
func (g gate) Restore(*stack.Stack) {
	g.reached <- struct{}{}
	<-g.open
}

// rebuild creates the recorded links, addresses, routes and rules.
func (n *networks) rebuild() error {
	var all []plan
	err := json.Unmarshal([]byte(n.plans), &all)
	if err != nil || len(all) != len(n.stacks) {
		return errors.Join(err, fmt.Errorf("%d plans for %d networks", len(all), len(n.stacks)))
	}
	ends := vethEnds{}
	for i, s := range n.stacks {
		err = errors.Join(err, all[i].build(s, ends))
	}
	if !slices.ContainsFunc(all[0].Links, func(l planLink) bool { return l.Kind != "loopback" }) {
		return err // nothing is forwarded
	}
	return errors.Join(err, translateForwarded(n.stacks[0]))
}

// dropSavedNetworks removes the reference that StateSave left in a restored stack. Once saveNetworks had replaced that value, the next
// checkpoint would contain both, and would hang when it paused the stacks for the second time.
func dropSavedNetworks(s *stack.Stack) {
	all := private.StackResumable.Of(s)
	*all = slices.DeleteFunc(*all, func(e stack.ResumableEndpoint) bool {
		_, ours := e.(*networks)
		return ours
	})
}
