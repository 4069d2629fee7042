package api

import (
	"net/http"
	"strings"

	"github.com/cloister-dev/cloister/client"
	"github.com/cloister-dev/cloister/internal/core/types"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
	"github.com/cloister-dev/cloister/internal/server/iam/apikeys"
	"github.com/cloister-dev/cloister/internal/server/workshop"
)

// byParticipantToken authenticates the caller as a workshop participant. It reports whether the token is a participant's and the request is for that
// participant's own workshop, sandbox or VM.
func (op *operation) byParticipantToken(token string) bool {
	if !op.route.Has(httpio.ParticipantWorkshop|httpio.ParticipantGuest) || !workshop.IsSeatToken(token) {
		return false
	}
	at, known := op.edge.server.Workshops.SeatOfToken(token)
	id := at.Participant.Machine
	if op.route.Has(httpio.ParticipantWorkshop) {
		id = at.ID
	}
	if !known || id == "" || idIn(op.pattern, op.request.URL.Path) != id {
		return false
	}
	writes := op.request.Method != http.MethodGet || op.route.Has(httpio.Interactive)
	if writes && op.route.Has(httpio.ParticipantGuest) && at.Stopped { // the machine runs while its files are collected
		return false
	}
	op.request.Header.Del(client.ProjectHeader) // the workshop determines the project
	op.key = apikeys.Key{ID: at.ID + "/" + at.Participant.ID, Name: "workshop " + at.Name, Role: types.KeyNone, Project: at.Project}
	op.project = at.Project
	op.caller = httpio.Caller{KeyID: op.key.ID, Workshop: at.ID, Participant: at.Participant.ID, Rights: op}
	return true
}

// idIn returns the path segment that matches {id} in the pattern.
func idIn(pattern, path string) string {
	_, pattern, _ = strings.Cut(pattern, " ")
	names, parts := strings.Split(pattern, "/"), strings.Split(path, "/")
	for i, name := range names {
		if name == "{id}" && i < len(parts) {
			return parts[i]
		}
	}
	return ""
}
