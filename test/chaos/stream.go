package chaos

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process"
	"github.com/cloister-dev/cloister/internal/rpc/gen/envd/process/processconnect"
)

// A streaming command prints streamLines numbered lines in three seconds, and exits with streamExit.
const streamLines, streamExit = 15, 7

// streamFrom runs one command after another in a slot's sandbox until ctx is done. A pause or a lost node may end a stream with an error, but
// nothing may drop or repeat a part of it.
func (r *Run) streamFrom(ctx context.Context, slot int) {
	var want strings.Builder
	for i := range streamLines {
		fmt.Fprintln(&want, i+1)
	}
	fmt.Fprint(&want, "exit ", streamExit)
	for pause(ctx, lookEvery) {
		b, ok := r.ledger.Get(slot)
		if !ok || b.Belief != Running || brief(slot) {
			continue
		}
		got, err := r.user.transcript(ctx, b, fmt.Sprintf("f=/tmp/%s; [ -e $f ] && echo twice; : >$f; for i in {1..%d}; do echo $i; read -t 0.2; done; exit %d",
			rand.Text(), streamLines, streamExit))
		if !strings.HasPrefix(want.String(), got) || err == nil && got != want.String() {
			r.violated(Violation{Rule: "stream", ID: b.ID, Text: fmt.Sprintf("a command's stream was %q", got)})
		}
		if ctx.Err() == nil && got != "" {
			r.note(event{What: "stream", Slot: &slot, ID: b.ID, Err: text(err)})
		}
	}
}

// transcript returns the output of a command, followed by its exit code.
func (u *user) transcript(ctx context.Context, b Box, script string) (string, error) {
	hc := &http.Client{Transport: guest{b, u.http.Transport}}
	stream, err := processconnect.NewProcessClient(hc, frontURL).Start(ctx, &process.StartRequest{
		Process: &process.ProcessConfig{Cmd: "/bin/bash", Args: []string{"-c", script}},
	})
	if err != nil {
		return "", fmt.Errorf("start a command: %w", err)
	}
	defer func() { _ = stream.Close() }() // the result is already known
	var got strings.Builder
	for stream.Receive() {
		e := stream.Msg().GetEvent()
		got.Write(e.GetData().GetStdout())
		if e.GetEnd() != nil {
			fmt.Fprint(&got, "exit ", e.GetEnd().GetExitCode())
		}
	}
	return got.String(), stream.Err()
}
