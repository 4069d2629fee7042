package smoke

import (
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/client"
)

// TestPromotionsAreAwaited checks that the wait includes the promotions that the leader will make, and no others.
func TestPromotionsAreAwaited(t *testing.T) {
	for roles, done := range map[string]bool{
		"leader": true, "leader,learner": true, "leader,learner,learner": false, "leader,standby,learner": false,
		"leader,standby,standby,learner": true, "leader,standby,standby,learner,learner": false, "standby,standby,standby": false,
	} {
		var all client.ServerList
		for role := range strings.SplitSeq(roles, ",") {
			all.Servers = append(all.Servers, client.Server{Role: role, State: "ready"})
		}
		if err := checkServers(all, ""); (err == nil) != done {
			t.Errorf("%s: %v; want done = %t", roles, err, done)
		}
	}
}
