package issuer

import (
	"fmt"

	"github.com/google/uuid"

	"github.com/cloister-dev/cloister/internal/core/types"
)

// UUID returns the same UUID for the same parts. It stands in where E2B's API has a UUID and Cloister stores none.
func UUID(parts ...any) string {
	return uuid.NewSHA1(uuid.NameSpaceOID, fmt.Appendln(nil, parts...)).String()
}

// ExecutionID identifies the run of a sandbox after the given number of resumes.
func ExecutionID(id types.SandboxID, resumes int64) string { return UUID(id, resumes) }
