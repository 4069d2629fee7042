package wire

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"connectrpc.com/connect"

	"github.com/cloister-dev/cloister/internal/core/errdefs"
	agentv1 "github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/agent/v1/agentv1connect"
	proxyv1 "github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1"
	"github.com/cloister-dev/cloister/internal/rpc/gen/proxy/v1/proxyv1connect"
)

type failingAgent struct {
	agentv1connect.UnimplementedAgentServiceHandler
	err error
}

func (a failingAgent) Get(context.Context, *agentv1.GetRequest) (*agentv1.GetResponse, error) {
	return nil, a.err
}

type failingRoutes struct {
	proxyv1connect.UnimplementedRouteServiceHandler
	err error
}

func (r failingRoutes) Watch(context.Context, *proxyv1.WatchRequest, *connect.ServerStream[proxyv1.WatchResponse]) error {
	return r.err
}

func TestEveryKindOfCallerGetsTheSameError(t *testing.T) {
	codes := map[error]connect.Code{
		context.Canceled: connect.CodeCanceled, context.DeadlineExceeded: connect.CodeDeadlineExceeded, errors.New("no kind"): connect.CodeInternal,
		connect.NewError(connect.CodeNotFound, errors.New("a guest's error")): connect.CodeInternal,
		errdefs.Crashed("out of memory"):                                      connect.CodeDataLoss,
	}
	for _, k := range codeOfKind {
		codes[k.kind] = k.code
	}
	for cause, code := range codes {
		failure := fmt.Errorf("get sandbox: %w", cause)
		mux := http.NewServeMux()
		mux.Handle(agentv1connect.NewAgentServiceHandler(failingAgent{err: failure}, WithCodes()))
		mux.Handle(proxyv1connect.NewRouteServiceHandler(failingRoutes{err: failure}, WithCodes()))
		srv := httptest.NewServer(mux)
		t.Cleanup(srv.Close)

		_, local := LocalAgent(failingAgent{err: failure}).Get(t.Context(), &agentv1.GetRequest{})
		_, remote := agentv1connect.NewAgentServiceClient(srv.Client(), srv.URL).Get(t.Context(), &agentv1.GetRequest{})
		stream, err := proxyv1connect.NewRouteServiceClient(srv.Client(), srv.URL).Watch(t.Context(), &proxyv1.WatchRequest{})
		if err != nil || stream.Receive() {
			t.Fatalf("watch: %v, or a message", err)
		}
		for caller, err := range map[string]error{"local": local, "remote": remote, "stream": stream.Err()} {
			if got, ok := errors.AsType[*connect.Error](err); !ok || got.Code() != code || got.Message() != failure.Error() {
				t.Errorf("%s caller got %v; want %v: %v", caller, got, code, failure)
			}
		}
		if _ = stream.Close(); !errors.Is(local, cause) || local.Error() != failure.Error() {
			t.Errorf("local caller got %q; want the cause and the text of %q", local, failure)
		}
	}
}

// Without WithCodes, every error of a service would arrive as "unknown".
func TestEveryServiceIsServedWithCodes(t *testing.T) {
	served, found := regexp.MustCompile(`v1connect\.New\w+Handler\(.*`), 0
	err := filepath.WalkDir("../..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, call := range served.FindAllString(string(text), -1) {
			if found++; !strings.Contains(call, "wire.WithCodes()") {
				t.Errorf("%s: %s lacks wire.WithCodes()", path, call)
			}
		}
		return err
	})
	if err != nil || found == 0 {
		t.Errorf("found %d services: %v", found, err)
	}
}
