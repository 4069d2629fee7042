package guest

import (
	"context"
	"log/slog"
	"os"
	"syscall"
	"time"
)

// servicesWait limits how long a boot waits for its services. Slower ones continue to start in the background.
const servicesWait = 20 * time.Second

// startServices runs the start commands of services in order. A failure is only logged.
func (s *Server) startServices(ctx context.Context, commands []string) {
	env := []string{"HOME=/root"}
	for name, value := range s.settings.get().env {
		env = append(env, name+"="+value)
	}
	env = append(env, "PATH="+defaultPath)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, command := range commands {
			if status, err := s.runShell(command, env); err != nil || status != 0 {
				s.log.WarnContext(ctx, "service not started, see /var/log/services", slog.Int("status", status.ExitStatus()), slog.Any("err", err))
			}
		}
	}()
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(servicesWait):
	}
}

func (s *Server) runShell(command string, env []string) (syscall.WaitStatus, error) {
	null, err := os.OpenFile(os.DevNull, os.O_RDWR, 0)
	if err != nil {
		return 0, err
	}
	defer func() { _ = null.Close() }() // the child has its own
	attr := &syscall.ProcAttr{Dir: "/", Env: env, Files: []uintptr{null.Fd(), null.Fd(), null.Fd()}, Sys: &syscall.SysProcAttr{Setsid: true}}
	exited := make(chan syscall.WaitStatus, 1)
	if _, err := s.reaper.start("/bin/sh", []string{"sh", "-c", command}, attr, func(_ int, status syscall.WaitStatus) { exited <- status }); err != nil {
		return 0, err
	}
	return <-exited, nil
}
