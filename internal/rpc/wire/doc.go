// Package wire converts between the protobuf messages of the internal RPCs and package types. It also has the only mapping between Connect
// codes and error kinds.
//
// A service returns errors with a kind, and this package adds the code: WithCodes for calls from other hosts, and LocalAgent, LocalMachine
// and LocalNode for calls within the process, which are not serialized. Those three services have only unary calls. Reports and build logs
// use cursors instead of streams, and so resume after a lost connection.
package wire
