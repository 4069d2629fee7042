package api

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cloister-dev/cloister/internal/server"
	"github.com/cloister-dev/cloister/internal/server/api/httpio"
)

// requestMaximum replaces "maximum" in a schema whose values can be larger in responses.
const requestMaximum = "x-request-maximum"

// Number is a numeric input of a route.
type Number struct {
	// Path has field names, "[]" for an element of a list, and "*" for a key of a map. That of a query parameter is "?" and its name.
	Path []string
	// Max is 0 if the description states none.
	Max int64
}

func (n Number) String() string {
	return strings.NewReplacer("?.", "", ".[]", "").Replace(strings.Join(n.Path, "."))
}

// RouteInputs is what the description says about the requests of a route.
type RouteInputs struct {
	Pattern string
	HasBody bool
	Numbers []Number
}

// DescribedInputs returns the inputs of all routes.
func DescribedInputs(t *testing.T) (all []RouteInputs) {
	t.Helper()
	g := newGenerator(t)
	for _, r := range allRoutes(&server.Server{}) {
		all = append(all, RouteInputs{r.Pattern(), r.Request.Type != nil, g.numbers(&r)})
	}
	return all
}

func (g *generator) numbers(r *httpio.Route) (all []Number) {
	for _, p := range r.Params {
		all = append(all, g.numbersIn(p.Type, []string{"?", p.Name}, g.paramSchema(p)["maximum"])...)
	}
	if r.Request.Type != nil {
		all = append(all, g.numbersIn(r.Request.Type, nil, nil)...)
	}
	return all
}

func (g *generator) numbersIn(typ reflect.Type, path []string, maximum any) (all []Number) {
	path = slices.Clip(path)
	switch kind := typ.Kind(); {
	case kind >= reflect.Int && kind <= reflect.Float64 && kind != reflect.Uint8: // bytes are sent as a string
		n, _ := strconv.ParseInt(fmt.Sprint(maximum), 10, 64)
		return []Number{{path, n}}
	case kind == reflect.Pointer:
		return g.numbersIn(typ.Elem(), path, maximum)
	case kind == reflect.Slice:
		return g.numbersIn(typ.Elem(), append(path, "[]"), maximum)
	case kind == reflect.Map:
		return g.numbersIn(typ.Elem(), append(path, "*"), maximum)
	case kind != reflect.Struct:
		return nil
	}
	for f := range typ.Fields() {
		switch name, _, _ := strings.Cut(f.Tag.Get("json"), ","); {
		case f.Anonymous && name == "":
			all = append(all, g.numbersIn(f.Type, path, nil)...)
		case f.IsExported() && name != "-":
			a, _ := g.annotations[schemaNames[typ]][name].(object)
			all = append(all, g.numbersIn(f.Type, append(path, cmp.Or(name, f.Name)), cmp.Or[any](a["maximum"], a[requestMaximum], f.Tag.Get("maximum")))...)
		}
	}
	return all
}

// maximumsText states the limits of a route that has no section in the reference.
func (g *generator) maximumsText(r *httpio.Route) string {
	all := g.numbers(r)
	if len(all) == 0 {
		return ""
	}
	return " Maximums: " + join(all, func(n Number) string { return fmt.Sprint(code(n), " ", n.Max) }) + "."
}
