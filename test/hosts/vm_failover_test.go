package hosts_test

import (
	"context"
	"os"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/test/harness"
)

// TestSavedImageSurvivesFailover kills the leader that saved an image and stored a disc. The next leader sends both to a node.
func TestSavedImageSurvivesFailover(t *testing.T) {
	c := threeServers(t, harness.Shape{Flags: []string{"--pool-min", "0", "--pool-max", "0"}})
	old := c.Leader()
	others := slices.DeleteFunc(slices.Clone(c.Servers), func(m *harness.Machine) bool { return m == old })
	run := expectCLI(t, old.DataDir())
	uploadImage(t, c.Client(), "disc")
	run(0, "", "image add small", smallDisk(t))
	run(0, "", "vm create gold --image small --iso disc"+tinyVM, "--node", others[0].Name)
	talk(t, c.Client(), "gold", "", "start 1")
	run(0, "", "vm stop --force gold")
	run(0, "", "vm protect gold on")
	run(0, "", "image rm disc") // now only the VM refers to the file
	run(0, "", "image add course --from-vm gold")
	api := client.New(c.Balancer(), c.AdminKey())
	old.Kill()

	run = expectCLI(t, c.Leader().DataDir())
	persist(t, func(ctx context.Context) (client.VM, error) { return api.MoveVM(ctx, "gold", others[1].Name) })
	run(6, "protected", "vm rm gold")
	run(0, "", "vm create copy --image course"+tinyVM)
	talk(t, api, "copy", "", "start 2")
}

// TestVMOnAReleasedNode checks that a node of version 0.2 runs VMs, rejects the newer operations, and has no VM memory limit once upgraded.
func TestVMOnAReleasedNode(t *testing.T) {
	c := harness.NewCluster(t, harness.Shape{Nodes: 1, Program: harness.Release(t, harness.Release02), Flags: []string{"--pool-min", "0", "--pool-max", "0"}})
	run := expectCLI(t, c.Server.DataDir())
	upgrade := func(m *harness.Machine) {
		m.Signal(os.Interrupt)
		m.Use(harness.Binary(t))
		m.Again()
		eventually(t, vmWaitTimeout, func() error { return vmIs(t, c.Client(), "one", "running") })
	}
	run(0, "", "image add small", smallDisk(t))
	run(0, "", "vm create one --image small"+tinyVM)
	if _, err := c.Client().UpdateVM(t.Context(), "one", client.UpdateVMRequest{Protected: new(true)}); err == nil {
		t.Error("the old server ignored the protection without an error")
	}
	upgrade(c.Server)
	run(0, "", "vm create two --image small --off"+tinyVM)
	run(6, "too old", "vm wait one")
	run(1, "upgrade it", "image add course --from-vm two")
	if _, err := c.Client().CreateVM(t.Context(), client.CreateVMRequest{Name: "pc", Image: "small", Devices: "compatible"}); err == nil {
		t.Error("the old node ignored the hardware without an error")
	}
	upgrade(c.Nodes[0])
	run(6, "until its next start", "vm snapshot one first")
	run(0, "", "image add course --from-vm two")
	if n, err := c.Client().GetNode(t.Context(), c.Nodes[0].Name); err != nil || n.VMs != 2 || n.VMMemoryLimitBytes != 0 {
		t.Errorf("%+v, %v; want two VMs and no limit", n, err)
	}
}
