// Command cloister-sentry is the gVisor sentry of one sandbox. The cloister binary embeds and starts it.
package main

import (
	"fmt"
	"os"

	"github.com/cloister-dev/cloister/internal/engine/gvisor/sentrymain"
)

func main() {
	sentrymain.Maybe() // does not return in a sentry
	fmt.Fprintln(os.Stderr, "cloister-sentry is started by cloister, not by hand")
	os.Exit(2)
}
