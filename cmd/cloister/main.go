// Command cloister runs untrusted code in sandboxes on your own hosts. One binary contains the server, node, proxy and CLI.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/cloister-dev/cloister/internal/cli"
	"github.com/cloister-dev/cloister/internal/cli/command"
)

func main() {
	maybeHelper()
	args := command.Arguments()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// A second signal kills the process, except in the first second: timeout(1) signals both the command and its process group.
	context.AfterFunc(ctx, func() { time.AfterFunc(time.Second, stop) })
	code := make(chan int)
	go func() { code <- cli.Main(ctx, args, os.Stdin, os.Stdout, os.Stderr) }()
	c := <-code
	stop()
	os.Exit(c)
}
