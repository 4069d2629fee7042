// Package proxy measures the proxy's overhead over a direct connection to the guest, on loopback.
//
//	go test -run '^$' -bench . -benchtime 5s -count 6 ./test/load/proxy | benchstat -col /via -
//
// Latency sends one request at a time over a persistent connection. It reports p50 and p99 as separate metrics, because the time per
// operation is a mean. Transfer sends 100 MB in each direction. The guest, the proxy and the client share CPUs, so the results are
// pessimistic.
//
// The Agent benchmarks run commands and transfer files with a real guest agent. The proxy continues those calls after a broken connection.
package proxy
