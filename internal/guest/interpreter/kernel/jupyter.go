package kernel

import (
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cloister-dev/cloister/internal/guest/interpreter/zmtp"
)

const (
	// delimiter precedes the signature, header, parent header, metadata and content of a message.
	delimiter = "<IDS|MSG>"
	// With the ipc transport, a port is the suffix of a socket's name.
	shellPort, iopubPort = 1, 2
	pollInterval         = 25 * time.Millisecond
)

// jupyterSpec is a kernel.json, and how the kernel receives variables.
type jupyterSpec struct {
	Argv      []string          `json:"argv"`
	Env       map[string]string `json:"env"`
	resources string
	// setEnv, if not nil, returns code that changes variables.
	setEnv func(changes) string
}

// jupyter speaks version 5 of Jupyter's messaging protocol over Unix sockets, which only root can reach.
type jupyter struct {
	*process
	spec       jupyterSpec
	key        string
	shell      *zmtp.Conn
	subscribed atomic.Bool
	cell       atomic.Value           // the ID of the running request
	notice     atomic.Pointer[Output] // precedes the next output
}

type header struct {
	ID   string `json:"msg_id"`
	Type string `json:"msg_type"`
}

func (s jupyterSpec) start(ctx context.Context, p *process) (protocol, error) {
	j := &jupyter{process: p, spec: s, key: rand.Text()}
	file := p.path("connection.json")
	text := fmt.Appendf(nil, `{"transport":"ipc","ip":%q,"key":%q,"signature_scheme":"hmac-sha256","shell_port":%d,"iopub_port":%d,`+
		`"stdin_port":3,"control_port":4,"hb_port":5}`, p.path("socket"), j.key, shellPort, iopubPort)
	if err := os.WriteFile(file, text, 0o600); err != nil {
		return nil, err
	}
	for name, value := range s.Env {
		p.env = append(p.env, name+"="+value)
	}
	if err := p.start(expand(s.Argv, "{connection_file}", file, "{resource_dir}", s.resources), p, p); err != nil {
		return nil, err
	}
	_, err := j.connect(ctx, iopubPort, zmtp.Sub, j.published)
	if err == nil {
		j.shell, err = j.connect(ctx, shellPort, zmtp.Dealer, func([][]byte, bool) {}) // replies repeat what is published
	}
	// Output is lost until the subscription takes effect.
	for try := 0; err == nil && !j.subscribed.Load(); try++ {
		if try%10 == 0 {
			err = j.send(header{rand.Text(), "kernel_info_request"}, struct{}{})
		}
		err = errors.Join(err, p.sleep(ctx, pollInterval))
	}
	return j, err
}

// connect waits for a socket of the kernel, and passes its messages to handle until the kernel exits.
func (j *jupyter) connect(ctx context.Context, port int, socketType string, handle func(frames [][]byte, truncated bool)) (*zmtp.Conn, error) {
	dial := func() (net.Conn, error) {
		return (&net.Dialer{}).DialContext(ctx, "unix", j.path(fmt.Sprint("socket-", port)))
	}
	socket, err := dial()
	for ; err != nil; socket, err = dial() {
		if err := j.sleep(ctx, pollInterval); err != nil {
			return nil, err
		}
	}
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()
	conn, err := zmtp.Open(socket, socketType)
	if err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	go func() {
		for {
			frames, err := conn.Receive(MaxOutput)
			if frames == nil {
				j.disconnected(errors.Join(err, socket.Close()))
				return
			}
			handle(frames, err != nil)
		}
	}()
	return conn, nil
}

func (j *jupyter) send(h header, content any) error {
	head := map[string]string{
		"msg_id": h.ID, "msg_type": h.Type, "session": "cloister", "username": "root", "version": "5.3", "date": time.Now().UTC().Format(time.RFC3339),
	}
	frames := [][]byte{[]byte(delimiter), nil}
	mac := hmac.New(sha256.New, []byte(j.key))
	for _, part := range []any{head, struct{}{}, struct{}{}, content} {
		text, err := json.Marshal(part)
		if err != nil {
			return err
		}
		mac.Write(text)
		frames = append(frames, text)
	}
	frames[1] = hex.AppendEncode(nil, mac.Sum(nil))
	return j.shell.Send(frames...)
}

func (j *jupyter) submit(code string, env changes) error {
	execute := func(id, code string, silent bool) error {
		return j.send(header{id, "execute_request"}, map[string]any{
			"code": code, "silent": silent, "store_history": !silent, "allow_stdin": false, "stop_on_error": false, "user_expressions": struct{}{},
		})
	}
	switch {
	case len(env) == 0:
	case j.spec.setEnv == nil:
		j.notice.Store(new(Notice("This kernel cannot change variables after its start: %s.", strings.Join(slices.Sorted(maps.Keys(env)), ", "))))
	default:
		if err := execute(rand.Text(), j.spec.setEnv(env), true); err != nil {
			return err
		}
	}
	id := rand.Text()
	j.cell.Store(id)
	return execute(id, code, false)
}

// published handles a message from the IOPub socket.
func (j *jupyter) published(frames [][]byte, truncated bool) {
	j.subscribed.Store(true)
	at := slices.IndexFunc(frames, func(f []byte) bool { return string(f) == delimiter })
	if at < 0 || len(frames) < at+6 {
		return
	}
	var own, parent header
	if json.Unmarshal(frames[at+2], &own) != nil || json.Unmarshal(frames[at+3], &parent) != nil || j.cell.Load() != parent.ID {
		return
	}
	if notice := j.notice.Swap(nil); notice != nil {
		j.emit(*notice)
	}
	var content struct {
		Output
		State string `json:"execution_state"`
	}
	_ = json.Unmarshal(frames[at+5], &content) // a field of an unexpected type stays empty
	content.Type = own.Type
	switch {
	case truncated:
		j.emit(tooLarge())
	case content.State == "idle":
		j.emit(Output{Type: finished})
	case own.Type == Stream, own.Type == Display, own.Type == Result, own.Type == Error:
		j.emit(content.Output)
	}
}
