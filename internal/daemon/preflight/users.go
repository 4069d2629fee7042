package preflight

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/cloister-dev/cloister/internal/lib/confine"
)

func checkUsers(context.Context, Settings) []Finding {
	return []Finding{evalUsers(fmt.Sprintf("%s\n%s", readFile("/etc/passwd"), readFile("/etc/group")))}
}

// evalUsers looks for a user or group with the ID of a confined process.
func evalUsers(accounts string) Finding {
	const check = "user ids"
	ids := fmt.Sprintf("%d to %d", confine.FirstUser, confine.LastUser)
	for line := range strings.Lines(accounts) {
		fields := strings.Split(line+"::", ":")
		if id, _ := strconv.Atoi(fields[2]); id >= confine.FirstUser && id <= confine.LastUser {
			return warn(check, fmt.Sprintf("%s has the ID %d, and can interfere with sandboxes and VMs", fields[0], id), "give it an ID other than "+ids)
		}
	}
	return ok(check, "no account uses "+ids)
}
