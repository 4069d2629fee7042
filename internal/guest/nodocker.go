package guest

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"time"
)

// noDockerCommand runs refuseDocker. Package services starts it in place of Docker.
const noDockerCommand = "no-docker"

// refuseDocker answers Docker's clients with the reason why the sandbox has no Docker daemon.
func refuseDocker(ctx context.Context) error {
	const socket = "/var/run/docker.sock"
	_ = os.Remove(socket) // of an earlier boot
	ln, err := new(net.ListenConfig).Listen(ctx, "unix", socket)
	if err != nil {
		return err
	}
	if err := os.Chmod(socket, 0o666); err != nil { //nolint:gosec // every user gets the same answer
		return errors.Join(err, ln.Close())
	}
	refuse := func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "Docker cannot run in a sandbox of the engine container: use the engine gvisor", http.StatusNotImplemented)
	}
	return (&http.Server{Handler: http.HandlerFunc(refuse), ReadHeaderTimeout: time.Minute}).Serve(ln)
}
