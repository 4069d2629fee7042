package guest

import (
	"context"
	"flag"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"syscall"

	"github.com/cloister-dev/cloister/internal/guest/fetch"
	"github.com/cloister-dev/cloister/internal/guest/gpusetup"
	"github.com/cloister-dev/cloister/internal/guest/interpreter"
	"github.com/cloister-dev/cloister/internal/guest/mcpgateway"
	"github.com/cloister-dev/cloister/internal/guest/vmidentity"
)

// agentName is the file name of the agent in every image.
const agentName = "cloister-guest"

// Called reports whether this process was started under the agent's name.
func Called() bool { return filepath.Base(os.Args[0]) == agentName }

// Main runs the agent with the process's arguments, and returns its exit code.
func Main() int {
	if tool := findTool(os.Args[1:]); tool != nil {
		runtime.GOMAXPROCS(maxProcs)
		if err := tool(context.Background()); err != nil {
			fmt.Fprintln(os.Stderr, err)
			return 1
		}
		return 0
	}
	flags := flag.NewFlagSet(agentName, flag.ExitOnError)
	addr := flags.String("addr", fmt.Sprintf(":%d", DefaultPort), "address to listen on")
	verbose := flags.Bool("log", false, "also write the log to standard error")
	machine := flags.Bool("machine", false, "read the VM's identity from SMBIOS, for a VM that runs its own operating system")
	_ = flags.Parse(os.Args[1:]) // exits on error
	besideSystemd, err := takeRole()
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: start systemd: %v\n", agentName, err)
	}
	TuneRuntime()
	cfg := Config{Addr: *addr, Env: os.Environ(), Init: os.Getpid() == 1 || besideSystemd, Systemd: besideSystemd}
	if *verbose {
		cfg.Log = slog.NewTextHandler(os.Stderr, nil)
	}
	if *machine {
		tables, err := os.ReadFile(vmidentity.Tables)
		if err == nil {
			cfg.Identity, err = vmidentity.Read(tables)
		}
		if err != nil {
			fmt.Fprintf(os.Stderr, "%s: %v\n", agentName, err)
			return 1
		}
	}
	ctx := context.Background()
	if cfg.Init {
		discardFatalSignals()
	} else {
		var stop context.CancelFunc
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGTERM, syscall.SIGINT)
		defer stop()
	}
	if err := Run(ctx, cfg); err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", agentName, err)
		return 1
	}
	return 0
}

// findTool returns the other program in this binary that the arguments select, or nil.
func findTool(args []string) func(context.Context) error {
	if len(args) == 0 {
		return nil
	}
	switch args[0] {
	case interpreter.Command:
		return func(ctx context.Context) error { return interpreter.Run(ctx, DefaultPort, args[1:]) }
	case fetch.Command:
		return func(ctx context.Context) error { return fetch.Run(ctx, args[1:]) }
	case gpusetup.Command:
		return func(ctx context.Context) error { return gpusetup.Run(ctx, args[1:]) }
	case noDockerCommand:
		return refuseDocker
	case mcpgateway.Command:
		return func(ctx context.Context) error { return mcpgateway.Run(ctx, args[1:]) }
	}
	return nil
}
