package hosts_test

import (
	"context"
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
