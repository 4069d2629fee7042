package daemon

import (
	"time"

	"github.com/cloister-dev/cloister/client"
)

// Event reports startup progress to the caller of Run, until the daemon is ready.
type Event struct {
	// Step is the current step. Fraction is the overall progress, from 0 to 1.
	Step     string  `json:"step,omitempty"`
	Fraction float64 `json:"fraction,omitempty"`
	// Message is a line of output to print permanently.
	Message string `json:"message,omitempty"`
	// Waits describes what a launched host is waiting for before its cluster exists. The wait has no time limit.
	Waits string `json:"waits,omitempty"`
	// Ready is set on the last event.
	Ready *Ready `json:"ready,omitempty"`
}

// Ready contains what the operator needs once the daemon is running.
type Ready struct {
	APIURL   string `json:"api_url"`
	ProxyURL string `json:"proxy_url"`
	// BrowserURL is the base URL of the console.
	BrowserURL string `json:"browser_url,omitempty"`
	// KeyFile is the path of the admin key. AdminKey is set only on the start that created it.
	KeyFile  string `json:"key_file"`
	AdminKey string `json:"admin_key,omitempty"`
	// FirstUserLink is the URL at which the first administrator sets a password. It is set only on the start that created that user.
	FirstUserLink string `json:"first_user_link,omitempty"`
	// Sandbox is the test sandbox, which ran Command and printed Output.
	Sandbox string `json:"sandbox"`
	Command string `json:"command"`
	Output  string `json:"output"`
	// NoRoom is the reason why the test was skipped for lack of capacity.
	NoRoom string `json:"no_room,omitempty"`
	// TrialFailed is the error of a failed test, if the server continues because other hosts need it.
	TrialFailed string `json:"trial_failed,omitempty"`
	// Untried is true if try-sandbox is disabled.
	Untried bool `json:"untried,omitempty"`
	// NoTemplate is the reason why the default template is missing. The server retries the build.
	NoTemplate string `json:"no_template,omitempty"`
	// Unusable is true if try-sandbox is enabled and no other template is ready either.
	Unusable bool `json:"unusable,omitempty"`
	// AddingToolsTo names the default template while a build adds Node.js and compilers to it.
	AddingToolsTo string `json:"adding_tools_to,omitempty"`
	// Servers is the number of servers if this host is one of several. NoLeader means that they have not elected a leader yet.
	Servers  int  `json:"servers,omitempty"`
	NoLeader bool `json:"no_leader,omitempty"`
	// Member is set on a host that joined a cluster. All fields above except ProxyURL are then empty.
	Member *client.Membership `json:"member,omitempty"`
	Took   time.Duration      `json:"took_ns"`
	// RebootWarning is set if a shutdown of the host would not save its sandboxes.
	RebootWarning string `json:"reboot_warning,omitempty"`
	// Problems impair the sandboxes of this host's node.
	Problems []client.HostProblem `json:"problems,omitempty"`
}

// EventsFlag names the file descriptor to which a background daemon writes its start events, as JSON lines.
const EventsFlag = "start-events"
