// Package guest is the agent that runs inside each sandbox and VM. It implements the envd API that the E2B SDKs use.
//
// It serves the Connect services process.Process and filesystem.Filesystem, and plain HTTP routes such as /files, /health, /init, /metrics,
// /envs and /logs. All share one port, over HTTP/1.1 and unencrypted HTTP/2.
//
// The agent knows nothing about the cluster. The node configures it through /init. It runs as root, and in a sandbox as PID 1. It is not
// protected from code in the same sandbox, because the sandbox is the security boundary. It still limits the size of requests.
//
// A Server is safe for concurrent use. Settings are replaced atomically and read without a lock. The reaper's mutex is held while forking
// and reaping, so that no exit is lost, and no other lock is taken under it. Each output of a process has one goroutine. A subscriber that
// falls behind blocks the process. The mutexes of calls and processes are taken before that of a hub. An idle agent does no periodic work.
//
// Downloads use gzip only for a client that prefers it, and never for ranges or empty files. Most HTTP libraries accept gzip by default,
// but it costs the sandbox's CPU and is slower than sendfile.
package guest

// Version is the envd version that the agent reports. The SDKs use it to detect features.
const Version = "0.6.13"

// DefaultPort is the port on which clients expect the agent.
const DefaultPort = 49983
