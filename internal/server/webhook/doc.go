// Package webhook delivers the events of projects to HTTP endpoints.
//
// It stores one record per webhook, with the webhook's position in the event history. There is no queue: each webhook reads a few events at a
// time from the history, so a slow receiver delays only its own webhook. Events of one sandbox arrive in order. After a crash the last few
// may arrive again with the same ID. Package safedial checks each dialed address against the outbound rules.
//
// The manager is safe for concurrent use. Its lock is acquired before a sender's, and neither is held during a request.
package webhook
