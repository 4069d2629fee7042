package api

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/cloister-dev/cloister/internal/lib/releasetest"
	"github.com/cloister-dev/cloister/internal/server"
)

// TestReleasedNamesRemain covers all routes and their JSON fields. For /v1, it also covers parameters, headers, types and enumerations.
func TestReleasedNamesRemain(t *testing.T) {
	names, routes := releasetest.JSONFields(t, "."), allRoutes(&server.Server{})
	for _, r := range routes {
		names = append(names, r.Pattern())
		for _, p := range slices.Concat(r.Params, r.ResponseHeaders) {
			names = append(names, r.Pattern()+" "+p.Name)
		}
	}
	text, err := json.Marshal(newGenerator(t).document(routes))
	if err != nil {
		t.Fatal(err)
	}
	var document struct {
		Components struct{ Schemas map[string]jsonSchema }
	}
	if err := json.Unmarshal(text, &document); err != nil {
		t.Fatal(err)
	}
	for name, schema := range document.Components.Schemas {
		names = append(names, schema.names("schema "+name)...)
	}
	releasetest.Check(t, names)
}

// jsonSchema is the part of a JSON schema that a program can depend on.
type jsonSchema struct {
	Ref                 string `json:"$ref"`
	Type                any
	Enum                []any
	Items               *jsonSchema
	Properties          map[string]jsonSchema
	AllOf, AnyOf, OneOf []jsonSchema
}

// names flattens the schema into one line for each field and each enumerated value.
func (s jsonSchema) names(path string) (names []string) {
	switch {
	case s.Items != nil:
		return s.Items.names(path + "[]")
	case s.Ref != "":
		names = append(names, path+" "+s.Ref[len("#/components/schemas/"):])
	case s.Type != nil:
		names = append(names, fmt.Sprint(path, " ", s.Type))
	default:
		names = append(names, path)
	}
	for _, value := range s.Enum {
		names = append(names, fmt.Sprint(path, "=", value))
	}
	for name, field := range s.Properties {
		names = append(names, field.names(path+"."+name)...)
	}
	for _, part := range slices.Concat(s.AllOf, s.AnyOf, s.OneOf) {
		names = append(names, part.names(path)...)
	}
	return names
}
