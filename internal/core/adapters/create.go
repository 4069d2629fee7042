package adapters

import (
	"fmt"
	"time"
)

// harborTrialKey is in the metadata of Harbor's creates.
const harborTrialKey = "harbor.trial_name"

// TrialMetadata returns only the entry that names a trial, if the metadata has one. Harbor sets ten others.
func TrialMetadata(metadata map[string]string) map[string]string {
	if name := metadata[harborTrialKey]; name != "" {
		return map[string]string{harborTrialKey: name}
	}
	return metadata
}

// RetriesWhenFull reports whether the client of a create repeats it until it succeeds, if it gets status 429 with the error of Full.
// Harbor does that, but fails a trial after a request timeout or two 503s. Its create must therefore wait for at most maxWait, which
// leaves half of the SDK's request timeout for the start of the sandbox.
func RetriesWhenFull(metadata map[string]string) (maxWait time.Duration, ok bool) {
	return 30 * time.Second, metadata[harborTrialKey] != ""
}

// Full adds the words of E2B's concurrency limit to an error.
func Full(err error) error {
	return fmt.Errorf("the maximum number of concurrent sandboxes is reached: %w", err)
}

// NeedsPathsInWorkDir reports whether the client of a create expects relative file paths to start where its commands do, in any image mode.
// Inspect writes a sample's files by such paths.
func NeedsPathsInWorkDir(metadata map[string]string) bool {
	return metadata["created_by"] == "inspect-ai"
}
