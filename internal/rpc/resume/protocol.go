// Package resume continues calls for the guest agent's processes and files after a broken connection, so that each takes effect once and each
// byte of output arrives once. Proxies use it on behalf of the SDKs. The CLI and the API's terminals use it themselves.
//
// It extends the Connect protocol:
//
//   - The caller names a call in CallHeader. An agent that can continue calls repeats the header in its response.
//   - Further attempts have Prefix before their path, so an older agent rejects them instead of running the call again. The agent responds
//     with 410 if it cannot tell whether the call has run, as after a rollback.
//   - In a stream, a mark precedes each event. It contains the offset from which to continue after that event.
//   - The agent retains output until the caller acknowledges it at AckPath. Socket buffers can hold more than a sandbox could retain, so
//     the process blocks when Window bytes are unacknowledged.
//   - An upload is sent again from its start. A download continues with a range request.
//
// The agent's side is in package guest.
package resume

import (
	"encoding/binary"
	"encoding/json"
	"net/http"
	"strings"
	"time"
)

const (
	// CallHeader contains the random ID of a call.
	CallHeader = "Cloister-Call"
	// AgeHeader is the time since the first attempt, in milliseconds. Without it, the agent never runs a call that it does not know.
	AgeHeader = "Cloister-Call-Age"
	// OffsetHeader is a number of output bytes. In a request they have been received, and in a response they precede the stream.
	OffsetHeader = "Cloister-Offset"
	// BrokenHeader marks a call that is given up because its proxy stops, and not by its client. It is the number of output bytes
	// that the client has received.
	BrokenHeader = "Cloister-Broken"
	// DroppedHeader is the number of requested bytes that the agent no longer has.
	DroppedHeader = "Cloister-Dropped"

	// Service starts the paths of the calls for processes.
	Service = "/process.Process/"
	// FileService starts those of the calls for files.
	FileService = "/filesystem.Filesystem/"
	// FilePath is the path of uploads and downloads.
	FilePath = "/files"
	// Prefix starts the path of each request that belongs to an earlier call.
	Prefix = "/resume"
	// AckPath acknowledges the output up to OffsetHeader. Without that header, it gives the call up.
	AckPath = Prefix + "/ack"

	// Window is the most unacknowledged output of one stream, in bytes.
	Window = 2 << 20
	// Timeout is how long both sides wait for a new connection.
	Timeout = 2 * time.Minute
	// MaxRequest is the size of the largest request body that is buffered for another attempt.
	MaxRequest = 1 << 20
	// MaxUpload is the same for an upload.
	MaxUpload = 16 << 20
)

// An envelope is a byte of flags, a length of four bytes, and a payload. See https://connectrpc.com/docs/protocol#streaming-rpcs.
const (
	prefixLen = 5
	endFlag   = 0x02
	markFlag  = 0x40
	markLen   = prefixLen + 8 + 1
)

// Mark returns the envelope that precedes an event. Its payload is the offset, and a byte that is 1 for the exit of the process.
func Mark(offset int64, exit bool) []byte {
	mark := [markLen]byte{markFlag, 0, 0, 0, markLen - prefixLen}
	binary.BigEndian.PutUint64(mark[prefixLen:], uint64(offset)) //nolint:gosec // not negative
	if exit {
		mark[markLen-1] = 1
	}
	return mark[:]
}

// Failure returns the envelope that ends a stream with the error "unavailable".
func Failure(message string) []byte {
	payload, _ := json.Marshal(map[string]any{"error": map[string]string{"code": "unavailable", "message": message}}) //nolint:errchkjson // only strings
	return append(binary.BigEndian.AppendUint32([]byte{endFlag}, uint32(len(payload))), payload...)                   //nolint:gosec // a short message
}

// IsStream reports whether a path is that of a call that streams the output of a process.
func IsStream(path string) bool {
	return strings.HasSuffix(path, Service+"Start") || strings.HasSuffix(path, Service+"Connect")
}

// IsFile reports whether a path is that of an upload or a download.
func IsFile(path string) bool { return strings.HasSuffix(path, FilePath) }

// Split separates the path of a call from what precedes it, such as a proxy's prefix for the sandbox. call is empty for any other path.
func Split(path string) (base, call string) {
	at := max(strings.Index(path, Service), strings.Index(path, FileService))
	switch {
	case at >= 0:
		return path[:at], path[at:]
	case IsFile(path):
		return strings.TrimSuffix(path, FilePath), FilePath
	}
	return path, ""
}

// Supports reports whether a request can be continued. That excludes StreamInput, WatchDir and gRPC.
func Supports(method, path, contentType string) bool {
	contentType, _, _ = strings.Cut(contentType, ";")
	switch _, call := Split(path); {
	case call == FilePath:
		return method == http.MethodGet || method == http.MethodPost
	case call == "" || method != http.MethodPost:
		return false
	case IsStream(call):
		return contentType == "application/connect+json" || contentType == "application/connect+proto"
	}
	return contentType == "application/json" || contentType == "application/proto"
}

// MaxBody returns the size of the largest body with which a call can be continued.
func MaxBody(path string) int64 {
	if IsFile(path) {
		return MaxUpload
	}
	return MaxRequest
}
