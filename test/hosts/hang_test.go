package hosts_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os/exec"
	"path/filepath"
	"time"
)

// hangTimeout is how long a command in a sandbox may take before the test reports what the sandbox is doing.
const hangTimeout = 4 * time.Minute

// describeHang returns the stacks of a sandbox's sentry, and the busiest threads of the host.
func describeHang(dataDir, id string) string {
	threads, _ := exec.Command("sh", "-c", `ps -eL -o time,pid,tid,user,stat,wchan:24,min_flt,maj_flt,comm | sort -r | head`).CombinedOutput()
	var stacks struct{ Result string }
	conn, err := net.Dial("unix", filepath.Join(dataDir, "node/gvisor", "runsc-"+id+".sock"))
	if err == nil {
		defer func() { _ = conn.Close() }()
		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		_, _ = io.WriteString(conn, `{"method": "debug.Stacks", "arg": null}`)
		err = json.NewDecoder(conn).Decode(&stacks)
	}
	return fmt.Sprintf("stacks of the sentry (%v):\n%s\nbusiest threads:\n%s", err, stacks.Result, threads)
}
